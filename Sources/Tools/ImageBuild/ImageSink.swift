import Glibc
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// The destination of a built image.
enum ImageSink: Sendable {
    case layout(path: String, tag: String)
    case registry(RegistryClient, Reference)

    init(_ destination: ImageDestination, _ client: RegistryClient?) throws(ImageBuildError) {
        switch destination {
        case .layout(let path, let tag): self = .layout(path: path, tag: tag ?? Reference.defaultTag)
        case .registry(let reference):
            guard reference.isInRegistry, reference.selection == .all else {
                throw ImageBuildError(
                    .invalidArgument, "\(reference): a destination is oci:PATH[:TAG] or HOST[:PORT]/NAME[:TAG]")
            }
            guard reference.digest == nil else {
                throw ImageBuildError(
                    .invalidArgument, "\(reference): a destination takes a tag; the digest is computed from the content"
                )
            }
            self = .registry(try required(client), reference)
        }
    }

    /// Stores the blobs that the destination does not have yet, and returns their size in bytes.
    func store(
        _ blobs: [PackedBlob], _ cancellation: Cancellation, _ progress: @escaping @Sendable (BuildProgress) -> Void
    ) async throws -> UInt64 {
        let total = blobs.reduce(0) { $0 + $1.description.descriptor.size }
        var (done, sent): (UInt64, UInt64) = (0, 0)
        progress(BuildProgress(.store, 0, of: total))
        for blob in blobs {
            let descriptor = blob.description.descriptor
            if let path = blob.path, try await store(path, descriptor, cancellation) { sent += descriptor.size }
            done += descriptor.size
            progress(BuildProgress(.store, done, of: total))
        }
        return sent
    }

    /// Stores a file that the build made. Returns false when the destination had it already.
    private func store(_ path: String, _ descriptor: Descriptor, _ cancellation: Cancellation) async throws -> Bool {
        switch self {
        case .layout(let layout, _):
            try await onThread("layout-write", cancellation) {
                try LayoutWriter(path: layout).put(
                    file: path, digest: descriptor.digest, size: descriptor.size, cancellation)
            }
            return true
        case .registry(let client, let reference):
            let file = try File(path: path, flags: O_RDONLY)
            defer { withExtendedLifetime(file) {} }
            let source = BlobSource.file(descriptor: file.descriptor, offset: 0, length: Int64(descriptor.size))
            do throws(RegistryError) {
                return try await client.push(source, digest: descriptor.digest, to: reference)
            } catch {
                guard error.status == 413 else { throw registryFailure(error, reference) }
                throw ImageBuildError(
                    .registry,
                    "\(reference): the registry does not accept a blob of \(descriptor.size) bytes; for a directory, set "
                        + "--max-blob-size to its limit", cause: error)
            }
        }
    }

    /// Stores small content. Returns the number of bytes that the destination did not have.
    func store(_ parts: [[UInt8]]) async throws -> UInt64 {
        switch self {
        case .layout(let path, _):
            return try await onThread("layout-write", Cancellation()) {
                let writer = try LayoutWriter(path: path)
                for part in parts { _ = try writer.put(part) }
                return parts.reduce(0) { $0 + UInt64($1.count) }
            }
        case .registry(let client, let reference):
            var sent: UInt64 = 0
            for part in parts {
                let isNew = try await wrapping(reference) {
                    try await client.push(.bytes(part), digest: SHA256.hash(part), to: reference)
                }
                if isNew { sent += UInt64(part.count) }
            }
            return sent
        }
    }

    /// Stores a manifest or index whose content is stored already. If `isNamed`, the destination's tag then names it.
    func store(_ manifest: [UInt8], _ descriptor: Descriptor, isNamed: Bool) async throws {
        switch self {
        case .layout(let path, let tag):
            try await onThread("layout-write", Cancellation()) {
                let writer = try LayoutWriter(path: path)
                _ = try writer.put(manifest)
                if isNamed { try writer.commit(descriptor, tag: tag) }
            }
        case .registry(let client, let reference):
            let target = isNamed ? reference : reference.byDigest(descriptor.digest)
            _ = try await wrapping(reference) {
                try await client.pushManifest(manifest, mediaType: descriptor.mediaType, to: target)
            }
        }
    }
}
