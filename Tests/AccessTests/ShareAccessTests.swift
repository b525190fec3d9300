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
                #expect(await shares.unproven(in: image, by: .member(entrusted)) == [layer.diffID])
                await #expect(throws: PullRequest.NotLazy.self) { [entrusted] in
                    try await node.access.authorize(share: image, .member(entrusted))
                }
            }
            entrusted[layer.pair]?.proof = await shares.proof(of: layer, in: image, for: image.digest)
            #expect(try await !node.access.authorize(share: image, .member(entrusted)).isClaimed)
        }
    }

    @Test func aDescriptionMustHaveTheDocumentsOfTheOfferedImage() async throws {
        try await AccessFixture.run { node in
            let (image, other) = (try node.image(of: [1], in: "app"), try node.image(of: [2], in: "app"))
            let subset: ResolvedManifest = try image.subset([image.allLayers[0].diffID])
            func isAccepted(
                _ manifest: ResolvedManifest, config: ResolvedManifest, as offered: ResolvedManifest,
                in repository: String = "app"
            ) throws -> Bool {
                let entrusted = EntrustedImage(
                    repository: try node.repository(repository).name, manifest: manifest.bytes,
                    config: config.image.config)
                return (try? entrusted.resolved(as: offered.request.reference, for: nil)) != nil
            }
            #expect(try isAccepted(image, config: image, as: image))
            #expect(try !isAccepted(other, config: other, as: image))
            #expect(try !isAccepted(image, config: other, as: image))
            #expect(try !isAccepted(image, config: image, as: image, in: "other"))
            #expect(try !isAccepted(subset, config: subset, as: subset))
        }
    }
}
