import ChunkCore

/// The reason why foreign text or a foreign document does not follow the OCI specifications or chunkd's image layout.
///
/// Value type, safe to use from any thread.
package struct OCISpecError: Error, Equatable, Sendable, CustomStringConvertible {
    /// The closed set of causes; the raw value is fit for a metric label.
    package enum Code: String, Sendable, CaseIterable {
        case invalidReference = "invalid_reference"
        case missingRegistry = "missing_registry"
        case invalidPlatform = "invalid_platform"
        case invalidURL = "invalid_url"
        case invalidDocument = "invalid_document"
        case limitExceeded = "limit_exceeded"
        case noMatchingPlatform = "no_matching_platform"
        case noMatchingFile = "no_matching_file"
        case notChunkdImage = "not_chunkd_image"
    }

    package let code: Code
    /// The message: what was expected and what was found, bounded in length and free of control characters.
    package let message: String

    package init(_ code: Code, _ message: String) {
        self.code = code
        self.message = message
    }

    package var description: String { message }

    /// Foreign text made safe for a message or a log line: printable ASCII only and at most `limit` characters.
    package static func quote(_ text: some StringProtocol, limit: Int = 120) -> String {
        let shown: [UInt8] = text.utf8.prefix(limit).map { (0x20...0x7E).contains($0) ? $0 : UInt8(ascii: "?") }
        return "'" + String(decoding: shown, as: UTF8.self) + (text.utf8.count > limit ? "…'" : "'")
    }

    /// The same for a file's name, which keeps its visible non-ASCII characters.
    package static func quote(path: String) -> String {
        let limit: Int = 120
        var shown: String = ""
        for scalar in path.unicodeScalars {
            guard shown.utf8.count < limit else { return "'" + shown + "…'" }
            switch scalar.properties.generalCategory {
            case .control, .format, .lineSeparator, .paragraphSeparator, .privateUse, .unassigned: shown += "?"
            default: shown.unicodeScalars.append(scalar)
            }
        }
        return "'" + shown + "'"
    }
}

/// Limits on what OCISpec parses. Documents as a whole are bounded by `Limits.maxManifestSize` before they get here.
package enum OCILimits {
    /// Bytes of a reference: name 255 + tag 128 + digest 71 + separators, rounded up (distribution/reference).
    /// A selection comes on top: see `FileSelection.maxLength`.
    package static let maxReferenceLength = 512
    /// Bytes of registry host, port and repository path together (distribution/reference `NameTotalLengthMax`).
    package static let maxNameLength = 255
    /// Layers in one manifest. A model has one for each file; container images have at most 500 (overlayfs).
    package static let maxLayers = Limits.maxFilesPerModel
    /// Manifests in one image index.
    package static let maxIndexManifests = 512
    /// Annotations on one document or descriptor.
    package static let maxAnnotations = 256
    /// Bytes of one media type, RFC 6838 section 4.2: 127 + "/" + 127.
    package static let maxMediaTypeLength = 255
    /// Limit of bytes of an image config, which is read into memory.
    package static let maxConfigSize = 4 << 20
    /// Bytes of one HTTP header value that is parsed.
    package static let maxHeaderValueLength = 8192
    /// Challenges in the WWW-Authenticate headers of one response, and parameters in one challenge.
    package static let maxChallenges = 8
    package static let maxChallengeParameters = 16
    /// Bytes of a URL; presigned ones have up to about 2 KiB.
    package static let maxURLLength = 8192
}
