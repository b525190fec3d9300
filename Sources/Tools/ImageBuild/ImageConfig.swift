import ChunkCore
import OCISpec
import RegistryClient

/// An image config (OCI image-spec `config.md`): the source's config, complete except for the members that describe its
/// layers.
struct ImageConfig: Equatable, Sendable {
    private(set) var document: [String: JSONValue]

    /// The creation time for a config that names none.
    static let epoch = "1970-01-01T00:00:00Z"

    /// Reads a config of at most `OCILimits.maxConfigSize` bytes.
    init(_ bytes: [UInt8]) throws(ImageBuildError) {
        let value: JSONValue = try ImageBuildError.wrapping(.badSource, "the image config is not JSON") {
            try OCIJSON.decode(JSONValue.self, from: bytes)
        }
        guard case .object(let members) = value else {
            throw ImageBuildError(.badSource, "the image config is not a JSON object")
        }
        document = members
    }

    /// A minimal config for a plain directory.
    init(platform: Platform) {
        document = [
            "architecture": .string(platform.architecture), "os": .string(platform.os), "config": .object([:]),
        ]
        if let variant = platform.variant { document["variant"] = .string(variant) }
    }

    /// The platform it names; nil when it names none.
    var platform: Platform? {
        guard let os = document["os"]?.string, let architecture = document["architecture"]?.string else { return nil }
        var features: [String] = []
        if case .array(let listed)? = document["os.features"] { features = listed.compactMap(\.string) }
        return Platform(os: os, architecture: architecture, variant: document["variant"]?.string, features: features)
    }

    var created: String? { document["created"]?.string }

    /// Digests of the layers' uncompressed content; nil when there are none or one is malformed.
    var diffIDs: [Digest]? {
        // Go writes an empty list as null.
        if case .null? = document["rootfs"]?["diff_ids"] { return [] }
        guard let strings = document["rootfs"]?["diff_ids"]?.strings else { return nil }
        let digests = strings.compactMap { Digest($0) }
        return digests.count == strings.count ? digests : nil
    }

    /// The member `config`: the settings with which a runtime starts containers.
    var runtime: JSONValue? {
        get { document["config"] }
        set { document["config"] = newValue }
    }

    /// This config for other layers, as canonical JSON. History is dropped, since it describes layers that are no
    /// longer there (`config.md`: "history" has one entry per layer).
    func encoded(diffIDs: [Digest]) throws(ImageBuildError) -> [UInt8] {
        var members = document
        members["rootfs"] = .object([
            "type": .string("layers"), "diff_ids": .array(diffIDs.map { .string($0.description) }),
        ])
        members["history"] = nil
        if members["created"]?.string == nil { members["created"] = .string(Self.epoch) }
        return try ImageBuildError.wrapping(.invalidImage, "the image config cannot be written") {
            try OCIJSON.encode(JSONValue.object(members))
        }
    }
}
