import ChunkCore
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient

/// The place from which an image is read. All returned bytes are verified against their digest, unless a comment says
/// otherwise.
package protocol ImageReader: Sendable {
    /// The index of the images, one per platform; nil when there is one image without an index.
    func index() async throws -> ImageIndex?
    /// A reader of one image of the index.
    func reader(of entry: Descriptor) -> any ImageReader
    /// The image manifest for a platform.
    func manifest(_ platform: Platform) async throws -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8])
    /// All bytes of small content, at most `limit`.
    func content(_ descriptor: Descriptor, limit: Int) async throws -> [UInt8]
    /// A range of some content; not verified. `bypassingCaches` is for a second attempt, after wrong bytes.
    func part(_ descriptor: Descriptor, _ range: Range<UInt64>, bypassingCaches: Bool) async throws -> [UInt8]
    /// The path of a file with the content: one that is there, of the right size but not verified, or the new file
    /// `path`.
    func file(of descriptor: Descriptor, orNew path: String) async throws -> String
}

extension ImageReader {
    package func part(_ descriptor: Descriptor, _ range: Range<UInt64>) async throws -> [UInt8] {
        try await part(descriptor, range, bypassingCaches: false)
    }

    /// The model or artifact that a manifest describes; nil for a container image or a native image. Throws for
    /// any other kind of artifact.
    package func model(_ manifest: Manifest, bytes: [UInt8], named name: String) async throws -> OCIImage? {
        guard FileList.isModel(manifest: bytes) else {
            guard let reason: String = manifest.reasonItIsNoImage else { return nil }
            throw ImageBuildError(.badSource, "\(name): \(reason)")
        }
        let config: [UInt8] =
            FileList.needsConfig(manifest: bytes)
            ? try await content(manifest.config, limit: OCILimits.maxConfigSize) : []
        return try ImageBuildError.wrapping(.badSource, name) {
            try OCIImage(manifest: manifest, bytes: bytes, config: config)
        }
    }
}

extension ImageDestination {
    /// Reads the image at this place. `registry` is needed for an image in a registry.
    package func reader(_ registry: RegistryClient?) throws(ImageBuildError) -> any ImageReader {
        switch self {
        case .layout(let path, let tag): LayoutReader(path: path, tag: tag)
        case .registry(let reference): RegistryReader(client: try required(registry), reference: reference)
        }
    }
}

/// An image in a registry.
struct RegistryReader: ImageReader {
    let client: RegistryClient
    let reference: Reference

    func index() async throws -> ImageIndex? {
        try await wrapping(reference) {
            guard MediaTypes.isIndex(try await client.resolve(reference).mediaType),
                case .index(let index) = try await client.manifest(reference).document
            else { return nil }
            return index
        }
    }

    func reader(of entry: Descriptor) -> any ImageReader {
        RegistryReader(client: client, reference: reference.pinned(to: entry.digest))
    }

    func manifest(_ platform: Platform) async throws -> (descriptor: Descriptor, manifest: Manifest, bytes: [UInt8]) {
        try await wrapping(reference) { try await client.imageManifest(reference, platform: platform) }
    }

    func content(_ descriptor: Descriptor, limit: Int) async throws -> [UInt8] {
        try await wrapping(reference) { try await client.blob(descriptor, of: reference, limit: limit) }
    }

    func part(_ descriptor: Descriptor, _ range: Range<UInt64>, bypassingCaches: Bool) async throws -> [UInt8] {
        try await wrapping(reference) {
            try await client.blob(descriptor, range: range, of: reference, bypassingCaches: bypassingCaches)
        }
    }

    func file(of descriptor: Descriptor, orNew path: String) async throws -> String {
        let file = try File(path: path, flags: O_RDWR | O_CREAT | O_TRUNC)
        _ = try await wrapping(reference) {
            try await PieceFetcher(client).fetch(descriptor, of: reference, into: file)
        }
        return path
    }
}

/// Runs a request to a registry, and converts its failure with `registryFailure`.
func wrapping<Value: Sendable>(_ reference: Reference, _ body: () async throws -> Value) async throws -> Value {
    do { return try await body() } catch { throw registryFailure(error, reference) }
}

/// Converts a registry's failure to this module's error, with the reference.
func registryFailure(_ error: any Error, _ reference: Reference) -> ImageBuildError {
    let code = (error as? RegistryError)?.code
    let mine: ImageBuildError.Code =
        switch code {
        case .cancelled: .cancelled
        case .notFound, .noMatchingPlatform: .notFound
        case .digestMismatch, .sizeMismatch: .corruptSource
        default: .registry
        }
    let isNamed: Bool = "\(error)".hasPrefix(reference.name)
    return ImageBuildError(mine, isNamed ? reference.name : reference.description, cause: error)
}
