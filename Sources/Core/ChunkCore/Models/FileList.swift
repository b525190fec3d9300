/// The files of a model or another artifact, validated (docs/internals/formats/models.md).
///
/// chunkgate and chunkd both read manifests with this type, so they agree on what a digest stands for.
package struct FileList: Equatable, Sendable {
    /// The reason why a list is rejected. The text is safe for terminals.
    package typealias Invalid = ImageDocument.Invalid

    package enum Format: String, Sendable { case modelPack, oras, dockerModel, ollama }
    package enum Compression: String, Sendable { case none, gzip, zstd }

    /// A layer that holds the bytes of one file.
    package struct File: Equatable, Sendable {
        package let path: String
        package let size: UInt64
        package let digest: Digest
        /// The bytes, if the manifest embeds them. They are not verified against `digest` yet.
        package let data: [UInt8]?

        package init(path: String, size: UInt64, digest: Digest, data: [UInt8]? = nil) {
            (self.path, self.size, self.digest, self.data) = (path, size, digest, data)
        }

        package var content: FileContent { FileContent(digest: digest, size: size) }
    }

    /// A layer that is a tar archive.
    package struct Archive: Equatable, Sendable {
        /// The file or directory that the manifest says it holds. The mount shows the archive's own paths.
        package let path: String?
        package let size: UInt64
        package let digest: Digest
        package let compression: Compression
        package let diffID: Digest

        package init(path: String?, size: UInt64, digest: Digest, compression: Compression, diffID: Digest) {
            (self.path, self.size, self.digest) = (path, size, digest)
            (self.compression, self.diffID) = (compression, diffID)
        }
    }

    /// Limit of bytes of an embedded file.
    package static let maxInlineSize: Int = 4096
    /// Limits of a path: its bytes, the bytes of one name, and the number of names.
    private static let (maxPathSize, maxNameSize, maxDepth): (Int, Int, Int) = (1024, 255, 32)
    private static let emptyDigest: String = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855"

    package let format: Format
    /// Sorted by the bytes of their paths. Several may have the same content.
    package let files: [File]
    /// In the manifest's order. They are applied before the files.
    package let archives: [Archive]
    package let annotations: [String: String]

    /// The distinct contents that need a layer, in the order of their first paths. Empty files need none.
    package var contents: [FileContent] {
        var seen: Set<FileContent> = []
        return files.map(\.content).filter { $0.size > 0 && seen.insert($0).inserted }
    }

    /// A list that `canonicalManifest` can encode.
    package init(files: [File], archives: [Archive] = [], annotations: [String: String] = [:]) throws(Invalid) {
        try self.init(.modelPack, files: files, archives: archives, annotations: annotations)
        guard annotations.count <= ArtifactManifest.maxAnnotations, canonicalManifest().count <= Limits.maxManifestSize
        else { throw Invalid(description: "the list of files does not fit in a manifest: select fewer files") }
    }

    init(_ format: Format, files: [File], archives: [Archive], annotations: [String: String]) throws(Invalid) {
        try Self.check(count: files.count + archives.count)
        for path in files.map(\.path) + archives.compactMap(\.path) { try Self.check(path: path) }
        self.files = files.sorted { $0.path.utf8.lexicographicallyPrecedes($1.path.utf8) }
        (self.format, self.archives, self.annotations) = (format, archives, annotations)
        try checkConflicts()
        try checkSizes()
    }

    static func check(count: Int) throws(Invalid) {
        guard count > 0 else { throw Invalid(description: "the model has no files") }
        guard count <= Limits.maxFilesPerModel else {
            throw Invalid(description: "the model has \(count) files, limit \(Limits.maxFilesPerModel)")
        }
    }

    /// Throws unless the path is relative, normalized, printable and within the limits.
    package static func check(path: String) throws(Invalid) {
        func require(_ condition: Bool, _ problem: @autoclosure () -> String) throws(Invalid) {
            if !condition { throw Invalid(description: "the path \(quote(path)) \(problem())") }
        }
        try require(path.utf8.count <= maxPathSize, "is longer than \(maxPathSize) bytes")
        let names: [ArraySlice<UInt8>] = Array(path.utf8).split(separator: 0x2F, omittingEmptySubsequences: false)
        try require(path.utf8.first != 0x2F, "is absolute")
        try require(!names.contains([0x2E, 0x2E]), "contains '..'")
        try require(!names.contains([]) && !names.contains([0x2E]), "has an empty or '.' component")
        try require(names.count <= maxDepth, "has more than \(maxDepth) components")
        try require(names.allSatisfy { $0.count <= maxNameSize }, "has a name longer than \(maxNameSize) bytes")
        let hasControl: Bool = path.unicodeScalars.contains { $0.value < 0x20 || (0x7F...0x9F).contains($0.value) }
        try require(!hasControl, "contains a control character")
    }

    /// Paths are compared as bytes, as Linux does. A directory sorts before its files.
    private func checkConflicts() throws(Invalid) {
        var seen: Set<ArraySlice<UInt8>> = []
        for file in files {
            let path: [UInt8] = Array(file.path.utf8)
            guard seen.insert(path[...]).inserted else {
                throw Invalid(description: "the path \(Self.quote(file.path)) is listed twice")
            }
            guard !path.indices.contains(where: { path[$0] == 0x2F && seen.contains(path[..<$0]) }) else {
                throw Invalid(description: "a directory of \(Self.quote(file.path)) is also listed as a file")
            }
        }
    }

    private func checkSizes() throws(Invalid) {
        var sizes: [Digest: UInt64] = [:]
        for file in files + archives.map({ File(path: $0.path ?? "\($0.digest)", size: $0.size, digest: $0.digest) }) {
            func require(_ condition: Bool, _ problem: @autoclosure () -> String) throws(Invalid) {
                if condition { return }
                throw Invalid(description: "\(Self.quote(file.path)) has a size of \(file.size) bytes, \(problem())")
            }
            try require(file.size <= Limits.maxFileSize, "limit \(Limits.maxFileSize >> 40) TiB")
            try require((file.size == 0) == (file.digest.hex == Self.emptyDigest), "which contradicts its digest")
            let other: UInt64 = sizes.updateValue(file.size, forKey: file.digest) ?? file.size
            try require(other == file.size, "but another file with its digest has \(other)")
            guard let data: [UInt8] = file.data else { continue }
            try require(data.count == file.size, "but its embedded data has \(data.count)")
            try require(data.count <= Self.maxInlineSize, "too many to embed")
        }
        let total: UInt64 = sizes.values.reduce(0, +)
        guard total <= Limits.maxModelSize else {
            throw Invalid(description: "the model has \(total) bytes, limit \(Limits.maxModelSize >> 40) TiB")
        }
    }

    /// Untrusted text for a message.
    static func quote(_ text: String) -> String {
        let shown: [UInt8] = text.utf8.prefix(120).map { (0x20...0x7E).contains($0) ? $0 : UInt8(ascii: "?") }
        return "'" + String(decoding: shown, as: UTF8.self) + (text.utf8.count > shown.count ? "...'" : "'")
    }
}
