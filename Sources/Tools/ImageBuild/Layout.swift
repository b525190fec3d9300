import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// Names in an OCI image layout (image-spec `image-layout.md`).
enum LayoutNames {
    static let version = Array(#"{"imageLayoutVersion":"1.0.0"}"#.utf8)
    /// The annotation of `index.json` that holds a tag.
    static let reference = "org.opencontainers.image.ref.name"

    static func blob(_ root: String, _ digest: Digest) -> String { root + "/blobs/sha256/" + digest.hex }

    /// `index.json`; nil when there is none.
    static func index(_ root: String) throws(ImageBuildError) -> ImageIndex? {
        let path = root + "/index.json"
        let bytes: [UInt8]
        do throws(SystemError) {
            bytes = try File(path: path, flags: O_RDONLY).contents(limit: Limits.maxManifestSize)
        } catch {
            if error.errno == ENOENT { return nil }
            throw ImageBuildError(.badSource, "cannot read an OCI layout", cause: error)
        }
        return try ImageBuildError.wrapping(.badSource, path) { try OCIJSON.decode(ImageIndex.self, from: bytes) }
    }
}

/// An image in an OCI layout directory.
struct LayoutReader: ImageReader {
    let path: String
    let tag: String?
    /// If set, the only image that is read, whatever `index.json` lists.
    var chosen: Descriptor?

    func index() async throws -> ImageIndex? {
        let found = try chosen.map { [$0] } ?? entries()
        // Several entries with one tag are one image per platform.
        guard found.count == 1 else { return ImageIndex(manifests: found) }
        guard MediaTypes.isIndex(found[0].mediaType) else { return nil }
        let bytes = try await content(found[0], limit: Limits.maxManifestSize)
        guard case .index(let index) = try decode(bytes, found[0]) else { return nil }
        return index
    }

    func reader(of entry: Descriptor) -> any ImageReader { LayoutReader(path: path, tag: tag, chosen: entry) }

    func manifest(_ platform: Platform) async throws -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) {
        var descriptor: Descriptor = try chosen ?? entries()[0]
        if let index = try await index() {
            descriptor = try await images(in: index, for: platform.runnable, of: "oci:\(path)")[0]
        }
        let bytes = try await content(descriptor, limit: Limits.maxManifestSize)
        guard case .manifest(let manifest) = try decode(bytes, descriptor) else {
            throw ImageBuildError(.badSource, "oci:\(path): \(descriptor.digest) is not an image manifest")
        }
        return (descriptor, manifest, bytes)
    }

    private func decode(_ bytes: [UInt8], _ descriptor: Descriptor) throws(ImageBuildError) -> ManifestDocument {
        try ImageBuildError.wrapping(.badSource, "oci:\(path), \(descriptor.digest)") {
            try OCIJSON.document(bytes, mediaType: descriptor.mediaType).document
        }
    }

    /// The entries of `index.json` for the tag, or for the only tag. Never empty.
    private func entries() throws(ImageBuildError) -> [Descriptor] {
        guard let index = try LayoutNames.index(path) else {
            throw ImageBuildError(.badSource, "\(path) is not an OCI layout: it has no index.json")
        }
        func name(_ entry: Descriptor) -> String? { entry.annotations[LayoutNames.reference] }
        let images = index.manifests.filter { !RegistryClient.isReferrersTag(name($0) ?? "") }
        let found = tag.map { tag in index.manifests.filter { name($0) == tag } } ?? images
        let tags = Set(images.compactMap(name)).sorted().prefix(20).map { OCISpecError.quote($0) }
            .joined(separator: ", ")
        guard !found.isEmpty else {
            throw ImageBuildError(.badSource, "oci:\(path) has no tag \(tag ?? ""); it has: \(tags)")
        }
        guard Set(found.map(name)).count == 1 else {
            throw ImageBuildError(.badSource, "oci:\(path) has several images, specify one: \(tags)")
        }
        return found
    }

    func content(_ descriptor: Descriptor, limit: Int) async throws -> [UInt8] {
        guard descriptor.size <= UInt64(limit) else {
            throw ImageBuildError(
                .limitExceeded, "\(descriptor.digest) in oci:\(path) has \(descriptor.size) bytes, limit \(limit)")
        }
        return try await onThread("layout-read", Cancellation()) {
            let file = try File(path: LayoutNames.blob(path, descriptor.digest), flags: O_RDONLY)
            let bytes = try file.contents(limit: limit)
            let found = SHA256.hash(bytes)
            guard bytes.count == Int(descriptor.size), found == descriptor.digest else {
                throw ImageBuildError(
                    .corruptSource,
                    "oci:\(path): expected \(descriptor.size) bytes with \(descriptor.digest), found \(bytes.count) with \(found)"
                )
            }
            return bytes
        }
    }

    func part(_ descriptor: Descriptor, _ range: Range<UInt64>, bypassingCaches: Bool) async throws -> [UInt8] {
        try await onThread("layout-read", Cancellation()) {
            let file = try File(path: LayoutNames.blob(path, descriptor.digest), flags: O_RDONLY)
            let bytes: [UInt8] = try file.bytes(at: range.lowerBound, count: range.count)
            guard bytes.count == range.count else {
                throw ImageBuildError(
                    .corruptSource, "\(descriptor.digest) in oci:\(path) ends before \(range.upperBound)")
            }
            return bytes
        }
    }

    func file(of descriptor: Descriptor, orNew: String) async throws -> String {
        try await onThread("layout-read", Cancellation()) {
            let blob = LayoutNames.blob(path, descriptor.digest)
            let size = try File(path: blob, flags: O_RDONLY).size()
            guard size == descriptor.size else {
                throw ImageBuildError(.corruptSource, "\(blob): expected \(descriptor.size) bytes, found \(size)")
            }
            return blob
        }
    }
}

/// Writes an OCI layout. Nothing is visible before `commit`. Blocks, so use it from `onThread` only.
struct LayoutWriter {
    let path: String

    /// Makes the directory and the files that it must have. An existing layout keeps its images.
    init(path: String) throws {
        self.path = path
        // A directory with some other index.json is left as it is.
        _ = try LayoutNames.index(path)
        for directory in [path, path + "/blobs", path + "/blobs/sha256"] where !Directory.exists(directory) {
            try Directory.create(directory, mode: 0o755)
        }
        let marker = try EditedFile(path + "/oci-layout")
        if !Directory.exists(marker.path) { try marker.write(LayoutNames.version, mode: 0o644) }
    }

    func put(_ bytes: [UInt8]) throws -> Digest {
        let digest = SHA256.hash(bytes)
        try Directory.replaceFile(LayoutNames.blob(path, digest), bytes, mode: 0o644)
        return digest
    }

    /// Moves a file that the build made into the layout, or copies it from another file system.
    func put(file: String, digest: Digest, size: UInt64, _ cancellation: Cancellation) throws {
        let target = LayoutNames.blob(path, digest)
        chmod(file, 0o644)
        if rename(file, target) == 0 { return }
        guard errno == EXDEV else { throw SystemError(errno, "rename", "\(file) to \(target)") }
        let temporary = target + ".new"
        try FileTransfer.copy(from: file, to: temporary, expecting: digest, size: size, cancellation)
        chmod(temporary, 0o644)
        try Directory.rename(temporary, to: target)
    }

    /// Lists a manifest under a tag. It replaces the manifest that had the tag before; other tags stay.
    func commit(_ manifest: Descriptor, tag: String) throws {
        var index = try LayoutNames.index(path) ?? ImageIndex(manifests: [])
        index.manifests.removeAll { $0.annotations[LayoutNames.reference] == tag }
        var entry = manifest
        entry.annotations[LayoutNames.reference] = tag
        index.manifests.append(entry)
        try EditedFile(path + "/index.json").write(try OCIJSON.encode(index), mode: 0o644)
    }
}
