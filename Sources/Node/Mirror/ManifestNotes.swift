import ChunkCore
import OCISpec
import RegistryClient
import Synchronization

/// Remembers manifests that passed through the mirror, and which images are ordinary. So chunksnap's requests need no
/// request to a registry, and a pull counts there once. Thread-safe.
package final class ManifestNotes: Sendable {
    package struct Note: Equatable {
        package var isOCI: Bool
        /// Nil when only the kind of the image is known.
        package var manifest: [UInt8]?
    }

    private struct State {
        /// By repository too, since the kind may rest on an unverified byte from there.
        var oci: Set<String> = []
        var manifests: [Digest: Note] = [:]
        /// The keys of `manifests`, the oldest first.
        var order: [Digest] = []
        var bytes = 0
    }

    /// Limit of the images that are only known to be ordinary. When it is reached, all are forgotten.
    static let maxOCIImages = 512
    /// Limits of the manifests, which are needed only until chunksnap asks. The oldest are forgotten.
    static let maxManifests: Int = 256
    static let maxBytes = 8 << 20

    private let state = Mutex(State())

    package init() {}

    package func find(_ manifest: Digest, in repository: Reference) -> Note? {
        state.withLock { state in
            state.manifests[manifest]
                ?? (state.oci.contains("\(repository.name)@\(manifest)") ? Note(isOCI: true) : nil)
        }
    }

    package func noteOCIImage(_ manifest: Digest, in repository: Reference) {
        state.withLock { state in
            if state.oci.count >= Self.maxOCIImages { state.oci = [] }
            state.oci.insert("\(repository.name)@\(manifest)")
        }
    }

    /// Adds a manifest that a registry gave and whose hash was checked.
    func note(_ found: FetchedManifest) {
        guard case .manifest(let manifest) = found.document else { return }
        let digest = found.descriptor.digest
        let isOCI = manifest.layers.first?.mediaType != MediaTypes.bootstrap
        state.withLock { state in
            guard state.manifests[digest] == nil, found.bytes.count <= Self.maxBytes else { return }
            while state.order.count >= Self.maxManifests || state.bytes + found.bytes.count > Self.maxBytes {
                state.bytes -= state.manifests.removeValue(forKey: state.order.removeFirst())?.manifest?.count ?? 0
            }
            state.order.append(digest)
            state.manifests[digest] = Note(isOCI: isOCI, manifest: found.bytes)
            state.bytes += found.bytes.count
        }
    }
}
