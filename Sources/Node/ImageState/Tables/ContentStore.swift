import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Small verified files of the agent, by digest: docs/internals/formats/store.md, "Metadata files". Thread-safe. Every
/// call blocks on the disk, so run them on a `WorkQueue`.
package struct ContentStore: Sendable {
    package enum Kind: String, Sendable, CaseIterable, CustomStringConvertible {
        case manifest, config, index, seek
        case checkpoints = "places"
        case image
        /// The lazy index that peers get, named by the image's manifest.
        case lazy
        /// The digests of the image indexes that led to an image, named by its manifest.
        case parents
        /// The learned access trace that peers get, named by the image's manifest.
        case trace
        /// The rights under which a model's file or a tar layer was obtained, named by its layer ID or its pair.
        case access
        /// The keys of a public image's layers, named by its manifest.
        case keys
        /// The key of a private image, named by its manifest.
        case key
        /// A layer's attestation, and the tar metadata that it covers if chunkgate's differs. Named by its pair.
        case attestation = "voucher"
        case headers

        package var description: String { rawValue }
    }

    package let directory: String

    /// Makes the directory, and removes files that a crash left half-written.
    package init(directory: String) throws(SystemError) {
        self.directory = directory
        try Directory.create(directory, mode: 0o700)
        for name in try Directory.names(directory) where name.hasSuffix(".new") { unlink("\(directory)/\(name)") }
    }

    private func path(_ kind: Kind, _ digest: Digest) -> String { "\(directory)/\(digest.hex).\(kind.rawValue)" }

    /// The bytes of a file, if they match the digest; nil when they are missing or damaged. Not for `image`.
    package func verified(_ kind: Kind, _ digest: Digest, limit: Int) -> [UInt8]? {
        tolerating("cannot read a metadata file") { try readVerified(kind, digest, limit: limit) }
    }

    /// The unchecked bytes of a file; nil when it is missing or unreadable.
    package func contents(_ kind: Kind, _ digest: Digest, limit: Int) -> [UInt8]? {
        tolerating("cannot read a metadata file") { try read(kind, digest, limit: limit) }
    }

    /// Nil when the file is missing or cannot be opened.
    package func existing(_ kind: Kind, _ digest: Digest) -> File? {
        tolerating("cannot open a metadata file", mayBeMissing: true) { try file(kind, digest) }
    }

    /// Nil only when the file is missing or too long.
    package func read(_ kind: Kind, _ digest: Digest, limit: Int) throws(SystemError) -> [UInt8]? {
        do throws(SystemError) { return try file(kind, digest).contents(limit: limit) } catch {
            guard error.errno == ENOENT || error.errno == EFBIG else {
                throw SystemError(error.errno, error.call, path(kind, digest))
            }
            return nil
        }
    }

    private func readVerified(_ kind: Kind, _ digest: Digest, limit: Int) throws(SystemError) -> [UInt8]? {
        try read(kind, digest, limit: limit).flatMap { SHA256.hash($0) == digest ? $0 : nil }
    }

    /// The file. The caller has to check its contents.
    package func file(_ kind: Kind, _ digest: Digest) throws(SystemError) -> File {
        try File(path: path(kind, digest), flags: O_RDONLY | O_NOFOLLOW)
    }

    /// Writes a file under another name and renames it. Only an image's note is synced: any other torn file fails its
    /// check, and is fetched again from the repository that the note names.
    package func write(_ kind: Kind, _ digest: Digest, _ bytes: [UInt8]) throws(SystemError) {
        let path = path(kind, digest)
        // Each writer has a file name of its own, since two images may write the same index at once.
        let temporary = "\(path).\(Monotonic.now.nanoseconds).new"
        do throws(SystemError) {
            let file = try File(path: temporary, flags: O_WRONLY | O_CREAT | O_EXCL | O_NOFOLLOW)
            try file.writeAll(bytes, at: 0)
            if kind == .image { try file.sync() }
            let isFirstNote: Bool = kind == .image && !Directory.exists(path)
            try Directory.rename(temporary, to: path)
            if isFirstNote { try Directory.open(directory).sync() }
        } catch {
            unlink(temporary)
            throw error
        }
    }

    /// A stored manifest; nil when it is missing or damaged.
    private func stored(_ manifest: Digest) throws(SystemError) -> (document: Manifest, bytes: [UInt8])? {
        guard let bytes = try readVerified(.manifest, manifest, limit: Limits.maxManifestSize) else { return nil }
        return (try? OCIJSON.decode(Manifest.self, from: bytes)).map { ($0, bytes) }
    }

    private func readImage(_ manifest: Digest) throws(SystemError) -> ChunkdImage? {
        try stored(manifest).flatMap { try? ChunkdImage(manifest: $0.document, bytes: $0.bytes) }
    }

    /// A stored manifest, with the config if the image is an OCI one; nil when either is missing or damaged.
    package func documents(of manifest: Digest) -> (manifest: [UInt8], config: [UInt8])? {
        guard let bytes = verified(.manifest, manifest, limit: Limits.maxManifestSize) else { return nil }
        guard let document = try? OCIJSON.decode(Manifest.self, from: bytes), ImageManifest.isOCI(document),
            ImageManifest.needsConfig(bytes)
        else {
            return (bytes, [])
        }
        return verified(.config, document.config.digest, limit: OCILimits.maxConfigSize).map { (bytes, $0) }
    }

    /// Nil when the manifest is missing, damaged or unreadable.
    package func listing(of manifest: Digest) -> ManifestListing? {
        tolerating("cannot read a metadata file") { try readListing(of: manifest) }
    }

    /// Nil when the manifest is missing or damaged.
    func readListing(of manifest: Digest) throws(SystemError) -> ManifestListing? {
        guard let (document, bytes) = try stored(manifest) else { return nil }
        guard ImageManifest.isOCI(document) else {
            return (try? ChunkdImage(manifest: document, bytes: bytes)).map(ManifestListing.init)
        }
        let config: [UInt8]? =
            ImageManifest.needsConfig(bytes)
            ? try readVerified(.config, document.config.digest, limit: OCILimits.maxConfigSize) : []
        return ManifestListing(
            config: document.config.digest,
            config.flatMap { try? OCIImage(manifest: document, bytes: bytes, config: $0) })
    }

    /// Stores the documents of an image again if they are missing: its removal may have overlapped with its next pull.
    func restoreDocuments(of manifest: ResolvedManifest) throws(SystemError) {
        if access(path(.manifest, manifest.digest), F_OK) != 0 { try write(.manifest, manifest.digest, manifest.bytes) }
        guard case .oci(_, let config) = manifest.content, !config.isEmpty else { return }
        let digest: Digest = manifest.document.config.digest
        if access(path(.config, digest), F_OK) != 0 { try write(.config, digest, config) }
    }

    /// The file with a layer's places. Releases before 0.3.0 named it by the compressed layer alone.
    package func checkpoints(of layer: LayerPair) -> File? {
        existing(.checkpoints, layer.id) ?? existing(.checkpoints, layer.stored)
    }

    func removeCheckpoints(of layer: LayerPair) {
        remove(.checkpoints, layer.id)
        remove(.checkpoints, layer.stored)
    }

    /// Removes the files of one image. `unshared` are the items of its listing that no other image has.
    package func removeFiles(of manifest: Digest, unshared: [ManifestListing.Item]) {
        for item in unshared {
            switch item {
            case .config(let digest): remove(.config, digest)
            case .seekTable(let digest): remove(.seek, digest)
            case .checkpoints(let pair):
                removeCheckpoints(of: pair)
                for kind in [Kind.access, .attestation, .headers] { remove(kind, pair.id) }
            case .access, .chain: break
            }
        }
        for kind in [Kind.lazy, .keys, .key, .parents, .trace, .manifest] { remove(kind, manifest) }
    }

    /// Removes the files of manifests that were last fetched before `time`, in Unix seconds, and never became an image.
    package func removeAbandoned(before time: Double, images: Set<Digest>) {
        tolerating("cannot remove abandoned metadata") { try sweep(before: time, images: images) }
    }

    /// Removes nothing while another image's documents are unreadable, since they may name the same files.
    private func sweep(before time: Double, images: Set<Digest>) throws {
        let names: [String] = try Directory.names(directory).filter { $0.hasSuffix(".manifest") }
        let all: [Digest] = names.compactMap { Digest(hex: $0.prefix(64)) }
        let abandoned: Set<Digest> = Set(all).subtracting(images).filter { manifest in
            var status: stat = stat()
            return access(path(.image, manifest), F_OK) != 0 && stat(path(.manifest, manifest), &status) == 0
                && Double(status.st_mtim.tv_sec) < time
        }
        guard !abandoned.isEmpty else { return }
        let others: [Digest] = all.filter { !abandoned.contains($0) }
        func indexes(_ manifest: Digest) throws -> [Digest] { try readImage(manifest)?.blobs.map(\.index.digest) ?? [] }
        let kept: Set<ManifestListing.Item> = try Set(others.flatMap { try readListing(of: $0)?.files ?? [] })
        for index in try Set(abandoned.flatMap(indexes)).subtracting(others.flatMap(indexes)) { remove(.index, index) }
        for manifest in abandoned {
            removeFiles(of: manifest, unshared: listing(of: manifest)?.files.filter { !kept.contains($0) } ?? [])
        }
    }

    package func remove(_ kind: Kind, _ digest: Digest) { unlink(path(kind, digest)) }

    // MARK: - Image indexes

    /// Limit of the image indexes that are remembered for one image. The oldest is forgotten first.
    private static let maxParents: Int = 16

    /// The image indexes through which an image was resolved. Users know an image of several platforms by these.
    package func parents(of manifest: Digest) -> [Digest] {
        readParents(of: manifest) ?? []
    }

    /// Nil when the file is unreadable.
    private func readParents(of manifest: Digest) -> [Digest]? {
        let bytes: [UInt8]? = tolerating("cannot read a metadata file") {
            try read(.parents, manifest, limit: 4096) ?? []
        }
        return bytes?.split(separator: UInt8(ascii: "\n")).compactMap { Digest(String(decoding: $0, as: UTF8.self)) }
    }

    package func addParent(_ index: Digest, of manifest: Digest) throws(SystemError) {
        guard let known: [Digest] = readParents(of: manifest), !known.contains(index) else { return }
        try write(.parents, manifest, (known + [index]).suffix(Self.maxParents).flatMap { Array("\($0)\n".utf8) })
    }

    // MARK: - Image notes

    /// The data from which the catalogue is restored: an image's repository, and the references by which it was
    /// requested.
    package struct ImageNote: Equatable, Sendable {
        package var repository: String
        package var references: [String]
    }

    /// Limit of bytes of an image note.
    package static let maxNote = 64 << 10

    package func note(_ manifest: Digest) -> ImageNote? {
        guard let bytes = contents(.image, manifest, limit: Self.maxNote) else { return nil }
        let lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n").map(String.init)
        guard let repository = lines.first else { return nil }
        return ImageNote(repository: repository, references: Array(lines.dropFirst()))
    }

    package func write(_ note: ImageNote, _ manifest: Digest) throws(SystemError) {
        let text = ([note.repository] + note.references).joined(separator: "\n") + "\n"
        try write(.image, manifest, Array(text.utf8.prefix(Self.maxNote)))
    }
}
