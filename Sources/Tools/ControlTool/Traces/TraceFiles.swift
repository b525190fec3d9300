import ChunkCore
import ImageBuild
import ImageFormat
import LazyIndex
import OCISpec
import RegistryClient

/// Finds the files whose data the chunks of a trace have.
struct TraceFiles {
    /// Limit of inodes that are looked at.
    private static let maxInodes = 4 << 20

    let client: RegistryClient
    /// The setting `indexer.repository`; empty without one.
    let repository: String

    /// The blobs that a trace of an image must name; nil for an OCI image, whose manifest does not know its chunks.
    static func blobs(of manifest: Manifest, _ bytes: [UInt8]) throws -> [AccessTrace.Blob]? {
        guard manifest.layers.first?.mediaType == MediaTypes.bootstrap else { return nil }
        return try ChunkdImage(manifest: manifest, bytes: bytes).traceBlobs()
    }

    /// The owner of each run, in the trace's order. `reference` names the repository of the image.
    func owners(of trace: AccessTrace, in reference: Reference) async throws -> [DataOwner?] {
        let found = try await client.manifest(reference.byDigest(trace.image))
        guard case .manifest(let manifest) = found.document else {
            throw ToolError("invalid_document", "\(trace.image) is not an image")
        }
        let (bootstrap, indexes) =
            manifest.layers.first?.mediaType == MediaTypes.bootstrap
            ? try await parts(of: try ChunkdImage(manifest: manifest, bytes: found.bytes), reference)
            : try await parts(ofOCI: manifest, found.descriptor.digest, trace, reference)
        let locations = try trace.runs.map { run throws(ToolError) in
            guard let index = indexes[trace.blobs[run.blob].digest], run.chunks.upperBound <= index.count else {
                throw ToolError("invalid_document", "the image has no chunks \(run.chunks) of blob \(run.blob)")
            }
            return DataOwner.Location(
                device: run.blob + 1,
                range: index[run.chunks.lowerBound].range.lowerBound..<index[run.chunks.upperBound - 1].range.upperBound
            )
        }
        return try bootstrap.withUnsafeBytes {
            try DataOwner.find($0, locations: locations, maxInodes: Self.maxInodes)
        }
    }

    /// The bootstrap, and the chunk indexes by the digests of their blobs.
    private func parts(
        of image: ChunkdImage, _ reference: Reference
    ) async throws -> (bootstrap: [UInt8], indexes: [Digest: ChunkIndex]) {
        let bootstrap = try await client.blob(image.bootstrap, of: reference, limit: Limits.maxBootstrapSize)
        _ = try bootstrap.withUnsafeBytes {
            try BootstrapValidator.validate($0, devices: image.blobs.map(\.rawSize))
        }
        var indexes: [Digest: ChunkIndex] = [:]
        for blob in image.blobs {
            let bytes = try await client.blob(blob.index, of: reference, limit: Limits.maxChunkIndexSize)
            indexes[blob.descriptor.digest] = try ChunkIndex(caibx: bytes)
        }
        return (bootstrap, indexes)
    }

    private func parts(
        ofOCI manifest: Manifest, _ digest: Digest, _ trace: AccessTrace, _ reference: Reference
    ) async throws -> (bootstrap: [UInt8], indexes: [Digest: ChunkIndex]) {
        let config = try await client.blob(manifest.config, of: reference, limit: OCILimits.maxConfigSize)
        let image = try OCIImage(manifest: manifest, config: config)
        let finder = IndexFinder(client: client, repository: repository)
        guard let found = try await finder.index(of: digest, at: .registry(reference)),
            let bootstrap = try await found.index.bootstrap(
                of: image, devices: trace.blobs.map(\.digest), read: found.read)
        else { throw ToolError("notFound", "the image has no lazy index") }
        var indexes: [Digest: ChunkIndex] = [:]
        for blob in trace.blobs {
            guard let part = found.index.layers[blob.digest]?.chunks else { continue }
            indexes[blob.digest] = try ChunkIndex(caibx: try await found.read(part, Limits.maxChunkIndexSize))
        }
        return (bootstrap, indexes)
    }
}
