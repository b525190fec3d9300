import ChunkCore
import HTTPTransfer
import OCISpec

/// Access traces in a registry: docs/internals/formats/image.md, "In a registry".
extension RegistryClient {
    /// Limit of traces that are read per image. They are read from the newest on, until one is good.
    private static var maxTraces: Int { 3 }
    /// Number of characters of a time that are compared.
    private static var maxTimeLength: Int { 40 }

    /// The annotation with the time when a trace was attached. It is RFC 3339 in UTC with whole seconds, so that text
    /// order is time order.
    package static let createdAnnotation = "org.opencontainers.image.created"

    /// The newest trace of an image that is good and fits it; nil when there is none. `reference` names the repository.
    /// If all traces that are read are bad, the error of the last one is thrown. `attempts` as for `referrers`, and `blobs` as for
    /// `AccessTrace.check`.
    package func trace(
        of image: Digest, blobs: [AccessTrace.Blob]?, in reference: Reference, attempts: Int? = nil,
        priority: TransferPriority = .onDemand
    ) async throws(RegistryError) -> (trace: AccessTrace, manifest: Descriptor)? {
        let listed = try await referrers(
            of: image, artifactType: AccessTrace.mediaType, in: reference, attempts: attempts, priority: priority)
        return try await trace(among: listed, of: image, blobs: blobs, in: reference, priority: priority)
    }

    /// The same for referrers that are listed already. They may be of any type.
    package func trace(
        among referrers: [Descriptor], of image: Digest, blobs: [AccessTrace.Blob]?, in reference: Reference,
        priority: TransferPriority
    ) async throws(RegistryError) -> (trace: AccessTrace, manifest: Descriptor)? {
        let listed: [Descriptor] = referrers.filter { $0.artifactType == AccessTrace.mediaType }
        let newestFirst = listed.enumerated().sorted {
            (Self.created($1.element), $1.offset) < (Self.created($0.element), $0.offset)
        }
        var failure: RegistryError?
        for (_, descriptor) in newestFirst.prefix(Self.maxTraces) {
            do throws(RegistryError) {
                return (try await trace(descriptor, of: image, blobs, reference, priority), descriptor)
            } catch {
                if error.code == .cancelled { throw error }
                failure = error
            }
        }
        if let failure { throw failure }
        return nil
    }

    /// The time at which an artifact was attached, as text. Times compare like their texts.
    package static func created(_ descriptor: Descriptor) -> Substring {
        descriptor.annotations[createdAnnotation]?.prefix(maxTimeLength) ?? ""
    }

    private func trace(
        _ descriptor: Descriptor, of image: Digest, _ blobs: [AccessTrace.Blob]?, _ reference: Reference,
        _ priority: TransferPriority
    ) async throws(RegistryError) -> AccessTrace {
        let artifact = try await manifest(reference.byDigest(descriptor.digest))
        guard case .manifest(let manifest) = artifact.document, manifest.artifactType == AccessTrace.mediaType,
            manifest.subject?.digest == image, manifest.layers.count == 1,
            let layer = manifest.layers.first, layer.mediaType == AccessTrace.mediaType
        else {
            throw RegistryError(
                .invalidDocument, "artifact \(descriptor.digest) is listed as a trace of \(image) but is not one")
        }
        let bytes = try await blob(layer, of: reference, limit: AccessTrace.maxBytes, priority: priority)
        do throws(OCISpecError) {
            let trace = try AccessTrace(decoding: bytes)
            try trace.check(image: image, blobs: blobs)
            return trace
        } catch { throw RegistryError(.invalidDocument, "artifact \(descriptor.digest): \(error.message)") }
    }
}
