import ChunkCore
import Cluster
import Concurrency
import Fetching
import Integrity
import LinuxSystem
import RegistryClient

/// Shares a Hub model's small files as if they were an image's config, so that a cluster requests them about once:
/// docs/internals/formats/models.md, "Small files".
package struct SmallFileExchange: SmallFilePeers {
    /// Time between announcements. Metadata that belongs to no image is withdrawn after twice as long.
    private static let interval: Duration = .seconds(300)

    private let metadata: MetadataSharing
    private let node: ImageDependencies
    /// By image.
    private let offers: SingleFlight<Digest, Void> = SingleFlight()
    /// By bundle.
    private let reads: SingleFlight<Digest, [UInt8]?> = SingleFlight()

    package init(_ metadata: MetadataSharing, node: ImageDependencies) {
        (self.metadata, self.node) = (metadata, node)
    }

    package func fetch(_ bundle: SmallFileBundle) async -> [[UInt8]]? {
        share(bundle)
        metadata.expect([.config], of: bundle.id)
        await metadata.seekMetadata(.config, of: bundle.id, isFirst: true)
        var search: MetadataSearch = MetadataSearch(metadata, for: .config, of: bundle.id, limit: bundle.size)
        while let (peer, bytes) = await search.next() {
            if let contents = bundle.verified(bytes) { return contents }
            metadata.noteWrongMetadata(of: bundle.id, from: peer)
        }
        return nil
    }

    package func resolve(_ bundle: SmallFileBundle, isHere: Bool) {
        metadata.resolve(.config, of: bundle.id, isHere: isHere)
    }

    package func offer(_ bundle: SmallFileBundle, of image: Digest) async {
        guard await announce(bundle, of: image) else { return }
        offers.begin(image) {
            repeat { try await Task.sleep(for: Self.interval) } while await announce(bundle, of: image)
        }
    }

    /// Announces the bundle if the gate has all its files. False once the image is gone.
    private func announce(_ bundle: SmallFileBundle, of image: Digest) async -> Bool {
        guard let images = await toleratingAbsence("cannot list chunkgate's images", { try await node.gate.list() })
        else { return true }
        if await blobs(of: bundle, in: images) != nil {
            share(bundle)
            resolve(bundle, isHere: true)
        }
        return images.contains { $0.manifest == image }
    }

    private func share(_ bundle: SmallFileBundle) {
        metadata.shareMetadata(of: bundle.id, key: ManifestKey(manifest: bundle.secret), repository: bundle.repository)
        { number in
            guard number == MetadataDocument.config.rawValue else { return nil }
            var bytes: [UInt8]? = bundle.cachedBytes()
            if bytes == nil {
                bytes = await toleratingAbsence("cannot read a model's small files") {
                    try await reads.run(bundle.id) { try await read(bundle) }
                }
            }
            return tolerating("cannot serve metadata to a peer") {
                try bytes.map { try File.sealed(name: "metadata", $0) }
            }
        }
    }

    /// The blobs of the bundle's files, in order; nil unless all are complete.
    private func blobs(
        of bundle: SmallFileBundle, in images: [GateProtocol.ImageInfo]
    ) async -> [GateProtocol.BlobInfo]? {
        guard let contents = await bundle.contents()?.filter({ $0.size > 0 }) else { return nil }
        var complete: [Digest: GateProtocol.BlobInfo] = [:]
        for blob in images.flatMap(\.blobs) where blob.residentCount == blob.chunkCount { complete[blob.digest] = blob }
        let found: [GateProtocol.BlobInfo] = contents.compactMap { complete[$0.layerID] }
        return found.count == contents.count ? found : nil
    }

    /// Reads the bundle from the gate's files, and verifies it, since peers avoid a node that sends damaged ones.
    private func read(_ bundle: SmallFileBundle) async throws -> [UInt8]? {
        guard let connection = node.gate.current, let blobs = await blobs(of: bundle, in: try await node.gate.list())
        else { return nil }
        var bytes: [UInt8] = []
        for (blob, size) in zip(blobs, bundle.sizes.filter { $0 > 0 }) {
            let file: File = try await node.gate.blobFile(blob.handle, on: connection)
            bytes += try await node.disk.run { try file.bytes(at: 0, count: size) }
        }
        guard let contents = bundle.verified(bytes) else { return nil }
        bundle.store(contents)
        return bytes
    }
}
