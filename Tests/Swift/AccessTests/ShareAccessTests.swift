import Access
import ChunkCore
import ImageState
import Integrity
import OCISpec
import RegistryClient
import Testing

/// A member can describe any image to a holder: docs/internals/access.md, "Shares".
@Suite(.timeLimit(.minutes(2))) @ImageActor struct ShareAccessTests {
    private func stored(_ image: ResolvedManifest, chunk: [UInt8]) throws -> ResolvedManifest {
        let index: [UInt8] = try ChunkIndex(chunks: [(1, SHA256.hash(chunk))]).caibx(sizes: (1, 1, 1))
        return image.with(indexes: [image.allLayers[0].diffID: try .init(index, digest: SHA256.hash(index))])
    }

    @Test func onlyTheChunkIndexProvesAStoredLayer() async throws {
        try await AccessFixture.run { node in
            let image: ResolvedManifest = try stored(node.image(of: [1], in: "victim"), chunk: [1])
            let (layer, shares) = (image.allLayers[0], node.access.shares)
            // The name of the repository that has the layer here is no proof.
            node.store(image)
            var entrusted = EntrustedImage(
                repository: image.reference.name, manifest: image.bytes, config: image.image.config)
            let wrong: [Digest?] = [
                nil, image.keys[0].index,
                await shares.proof(of: layer, in: try stored(image, chunk: [2]), for: image.digest),
                await shares.proof(of: layer, in: image, for: layer.diffID),
            ]
            for proof in wrong {
                entrusted[layer.pair] = .init(key: nil, proof: proof)
                let unproven: Set<Digest> = await shares.unproven(in: image, by: .member(entrusted))
                #expect(unproven == [layer.diffID])
                let refused: AuthorizedImage? = try? await node.access.authorize(share: image, .member(entrusted))
                #expect(refused?.isClaimed == nil)
            }
            entrusted[layer.pair]?.proof = await shares.proof(of: layer, in: image, for: image.digest)
            let authorized: AuthorizedImage = try await node.access.authorize(share: image, .member(entrusted))
            #expect(!authorized.isClaimed)
        }
    }

    @Test func aDescriptionMustHaveTheDocumentsOfTheOfferedImage() async throws {
        try await AccessFixture.run { node in
            let (image, other) = (try node.image(of: [1], in: "app"), try node.image(of: [2], in: "app"))
            let subset: ResolvedManifest = try image.subset([image.allLayers[0].diffID])
            @ImageActor func isAccepted(
                _ manifest: ResolvedManifest, config: ResolvedManifest, as offered: ResolvedManifest,
                in repository: String = "app"
            ) throws -> Bool {
                let entrusted = EntrustedImage(
                    repository: try node.repository(repository).name, manifest: manifest.bytes,
                    config: config.image.config)
                return (try? entrusted.resolved(as: offered.request.reference, for: nil)) != nil
            }
            let results: [Bool] = try [
                isAccepted(image, config: image, as: image), isAccepted(other, config: other, as: image),
                isAccepted(image, config: other, as: image), isAccepted(image, config: image, as: image, in: "other"),
                isAccepted(subset, config: subset, as: subset),
            ]
            #expect(results == [true, false, false, false, false])
        }
    }
}
