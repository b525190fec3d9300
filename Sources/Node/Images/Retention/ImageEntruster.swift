import Access
import ChunkCore
import Cluster
import Fetching
import Foundation
import Gossip
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient
import Settings

/// Describes private images to certified holders, and asks for such descriptions: docs/internals/formats/cluster.md,
/// "Trusted holders".
@ImageActor
struct ImageEntruster {
    /// In base64, it fits a response.
    nonisolated static let pageSize: Int = 512 << 10

    let opener: ImageOpener
    let peers: RetentionPeers

    /// Nil without `cluster.trustHolders`.
    nonisolated init?(_ opener: ImageOpener, _ peers: RetentionPeers, _ settings: AgentSettings) {
        guard settings.cluster.trustsHolders else { return nil }
        (self.opener, self.peers) = (opener, peers)
    }

    /// Nil unless the peer is a certified holder, and this node shares the image as private.
    /// - Parameter stored: the image, or its subset.
    func answer(_ page: RetentionRequest.Page, with stored: Digest, to peer: NodeName) async -> RetentionReply? {
        let holders: HolderSelection = peers.selection()
        guard holders.areCertified, holders.members.contains(where: { $0.name == peer }),
            let image: EntrustedImage = await description(of: stored), let bytes: [UInt8] = try? OCIJSON.encode(image),
            (0...bytes.count).contains(page.offset)
        else { return nil }
        return RetentionReply(entrusted: Data(bytes.dropFirst(page.offset).prefix(Self.pageSize)))
    }

    /// Nil if the peer gives none.
    func fetch(_ image: Digest, from peer: NodeName) async -> EntrustedImage? {
        await Self.assemble { [peers] offset in
            // A holder of an earlier release would otherwise send its inventory.
            let request = RetentionRequest(entrust: RetentionRequest.Page(manifest: image, offset: offset), layers: [])
            guard let body = try? OCIJSON.encode(request), let reply = await peers.send(body, to: peer) else {
                return nil
            }
            return (try? OCIJSON.decode(RetentionReply.self, from: reply))?.entrusted
        }
    }

    /// Requests pages until one is not full.
    nonisolated static func assemble(_ page: @Sendable (_ offset: Int) async -> Data?) async -> EntrustedImage? {
        var bytes: [UInt8] = []
        while bytes.count <= EntrustedImage.maxBytes, let next: Data = await page(bytes.count) {
            bytes += next
            if next.count != pageSize { return EntrustedImage(decoding: bytes) }
        }
        return nil
    }

    /// An open private image. For a subset, it describes the whole image, with the layers that the subset has.
    func description(of stored: Digest) async -> EntrustedImage? {
        guard opener.table.states[stored] != nil, opener.dependencies.cluster?.images.isPrivate(stored) == true,
            let keys: LayerKeys = opener.peers.copies?.keys,
            let manifest: ResolvedManifest = await toleratingAbsence(
                "cannot describe an image to a holder", { try await opener.resolver.storedManifest(stored) })
        else { return nil }
        let repository: String = manifest.reference.name
        let documents = manifest.image.whole ?? (manifest.bytes, manifest.image.config)
        var image = EntrustedImage(repository: repository, manifest: documents.manifest, config: documents.config)
        if case .derived(let secret)? = opener.dependencies.cluster?.images.key(of: stored) { image.key = secret }
        let digest: Digest = image.digest
        for layer in manifest.layers where layer.isFile {
            let rights: [FileAccess] = await keys.ledger.entries(of: layer.diffID)
            let key: Digest? = rights.last { $0.repository == repository && $0.secret != nil }?.secret
            image[layer.pair] = EntrustedImage.Layer(key: key, proof: nil)
        }
        // A pull may have stopped below a layer that the gate has from another tenant.
        for layer in manifest.storedLayers where await opener.access.stored.isKnown(layer.pair, to: manifest.request) {
            let rights: [FileAccess] = await keys.ledger.entries(of: layer.pair.id)
                .filter { $0.secret != nil && keys.policy.sharesLayers(of: $0.repository) }
            image[layer.pair] = EntrustedImage.Layer(
                key: (rights.last { $0.repository == repository } ?? rights.last)?.secret,
                proof: await opener.access.shares.proof(of: layer, in: manifest, for: digest))
        }
        return image
    }
}
