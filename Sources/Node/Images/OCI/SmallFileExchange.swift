import ChunkModel
import Cluster
import LinuxSystem
import RegistryClient

/// Shares a Hub model's small files as if they were an image's config, so that a cluster requests them about once:
/// docs/internals/formats/hub.md, "Small files".
package struct SmallFileExchange: SmallFilePeers {
    private let metadata: MetadataSharing

    package init(_ metadata: MetadataSharing) { self.metadata = metadata }

    package func fetch(_ bundle: SmallFileBundle) async -> [[UInt8]]? {
        metadata.shareMetadata(of: bundle.id, bytes: bundle.secret, repository: bundle.repository) { number in
            guard number == MetadataDocument.config.rawValue, let bytes = bundle.cachedBytes() else { return nil }
            return try? File.sealed(name: "metadata", bytes)
        }
        metadata.expect([.config], of: bundle.id)
        await metadata.seekMetadata(.config, of: bundle.id, isFirst: true)
        var search: MetadataSearch = MetadataSearch(metadata, for: .config, of: bundle.id, limit: bundle.size)
        while let (peer, bytes) = await search.next() {
            if let contents = bundle.verified(bytes) { return contents }
            metadata.noteWrongMetadata(of: bundle.id, from: peer)
        }
        return nil
    }

    package func settle(_ bundle: SmallFileBundle, isHere: Bool) {
        metadata.settle(.config, of: bundle.id, isHere: isHere)
    }
}
