import ChunkCore
import Cluster
import HTTPTransfer
import ImageState
import LayerPulls
import OCISpec
import RegistryClient

/// Finds access traces: docs/internals/formats/image.md, "In a registry".
package struct TraceFinder: Sendable {
    private typealias Answer = (trace: AccessTrace?, validFor: Duration)

    package let dependencies: ImageDependencies
    /// Nil without peers.
    package let exchange: MetadataExchange?
    package let lookups: LookupMemory

    package init(dependencies: ImageDependencies, exchange: MetadataExchange?, lookups: LookupMemory) {
        self.dependencies = dependencies
        self.exchange = exchange
        self.lookups = lookups
    }

    /// The image's trace; nil when it has none. The listing that found the image's index serves for the trace too.
    /// Without one, peers are asked before the registry.
    package func trace(of requested: ResolvedManifest) async throws -> AccessTrace? {
        let manifest: ResolvedManifest = await dependencies.keys.keyed(requested)
        exchange?.share(manifest)
        if let exchange { exchange.cluster.metadata.expect([.trace], of: exchange.name(of: manifest)) }
        do {
            let answer: Answer = try await findTrace(of: manifest)
            exchange?.note(answer.trace, of: manifest, in: manifest.reference, validFor: answer.validFor)
            return answer.trace
        } catch {
            exchange?.forgetTrace(of: manifest)
            throw error
        }
    }

    private func findTrace(of manifest: ResolvedManifest) async throws -> Answer {
        let (image, repository): (Digest, Reference) = (manifest.digest, manifest.reference)
        let known: (listing: LookupMemory.Listing, age: Duration)? = lookups.listing(
            of: image, in: repository, isForTrace: true)
        if known == nil, let answer = await exchange?.trace(of: manifest) { return answer }
        let blobs: [AccessTrace.Blob] = try manifest.traceBlobs()
        let validFor = TraceDocument.lifetime - (known?.age ?? .zero)
        do throws(RegistryError) {
            // If the newest trace does not fit the image's chunks, an older one may.
            if known != nil, manifest.request.requester == nil,
                let early = try await lookups.earlyTraces.take(repository)?.get(),
                (try? early.check(image: image, blobs: blobs)) != nil
            {
                return (early, validFor)
            }
            // The listing is not retried, since the image works without a trace.
            let listed: [Descriptor] =
                if let known { try known.listing.get().artifacts } else {
                    try await dependencies.registry(for: manifest).referrers(
                        of: image, artifactType: AccessTrace.mediaType, in: repository, attempts: 1, priority: .prefetch
                    )
                }
            let trace: AccessTrace? = try await dependencies.registry(for: manifest).trace(
                among: listed, of: image, blobs: blobs, in: repository, priority: .prefetch)?.trace
            return (trace, validFor)
        } catch {
            guard error.isRefusal, let answer = await exchange?.trace(of: manifest, isLastResort: true) else {
                throw error
            }
            return answer
        }
    }
}
