import Access
import ChunkCore
import Integrity
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import ImageState

/// Digests are no secrets: docs/internals/access.md.
@Suite(.timeLimit(.minutes(2))) @ImageActor struct ImageAccessTests {
    private let raw: [UInt8]

    init() {
        var random = SeededGenerator(seed: 5)
        raw = random.bytes(1 << 16)
    }

    private func failure(of step: @ImageActor () async throws -> Void) async -> String {
        do { try await step() } catch { return "\(error)" }
        return "no error"
    }

    @Test func aDiffIDAloneDoesNotOpenALayer() async throws {
        try await AccessFixture.run { node in
            let other: [UInt8] = raw.dropLast() + [~raw[raw.count - 1]]
            try await node.push(raw, to: "honest")
            try await node.push(other, to: "forged")
            let honest = try node.image(of: raw, in: "honest")
            #expect(try await node.authorize(honest) == true)
            #expect(try await node.authorize(honest) == false)
            let forged = try node.image(of: other, diffID: SHA256.hash(raw), in: "forged")
            #expect(await failure { _ = try await node.authorize(forged) }.contains("does not have the diff ID"))
        }
    }

    @Test func theAdmissionOfOneImageDoesNotOpenAnother() async throws {
        try await AccessFixture.run { node in
            let admission = try await node.access.admit(node.image(of: [1], in: "first"))
            let second = try node.image(of: [2], in: "second")
            let error = await failure { _ = try await node.access.authorize(second, admission, isForUse: true) }
            #expect(error.contains("was not checked"))
        }
    }

    @Test(arguments: [false, true]) func aHiddenImagesLayersCountOnlyForItsRepository(isRetained: Bool) async throws {
        try await AccessFixture.run { node in
            let (own, copy) = (try node.image(of: raw, in: "victim"), try node.image(of: raw, in: "thief"))
            @ImageActor func isKnown(to image: ResolvedManifest) async -> Bool {
                await node.access.stored.isKnown(image.allLayers[0].pair, to: image.request)
            }
            node.store(own)
            #expect(await isKnown(to: copy))
            node.table.apply(isRetained ? .retained : .marked, to: own.digest)
            #expect(await [isKnown(to: own), isKnown(to: copy)] == [true, false])
            node.table.states[own.digest]?.isPublic = true
            #expect(await isKnown(to: copy))
        }
    }

    @Test func aWithheldImageTakesAChunkFromAnotherRepository() async throws {
        try await AccessFixture.run { node in
            let (own, _) = try node.nativeImage(of: raw, in: "victim")
            node.store(own)
            node.table.apply(.marked, to: own.digest)
            #expect(try await node.authorize(own) == false)
            for name in ["copy", "thief"] { try await node.push(raw, to: name) }
            let (copy, parts) = try node.nativeImage(of: raw, in: "copy")
            #expect(try await node.authorize(copy, parts: [parts]) == true)

            try node.damage(size: raw.count)
            let (thief, _) = try node.nativeImage(of: raw, in: "thief")
            let error = await failure { _ = try await node.authorize(thief, parts: [parts]) }
            #expect(error.contains("does not match the image"))
            #expect(node.access.stored.foreignBlobs(of: thief) == [parts.key])
            #expect(node.access.stored.foreignBlobs(of: own).isEmpty)
        }
    }

    @Test func aPullMustGetEveryLayerItself() async throws {
        try await AccessFixture.run { node in
            @ImageActor func admit() async throws {
                var (image, _) = try node.nativeImage(of: raw, in: "app")
                image.sampling = Sampling(
                    ImageKeys.sampled(in: image.document), known: [:], at: image.request.reference,
                    by: Sampling.Reader(node.dependencies.registry, .pull(isKept: true)), node.dependencies)
                _ = try await node.access.admit(image)
            }
            await #expect(throws: RegistryError.self) { try await admit() }
            // The largest layer is not enough.
            try await node.push(raw, to: "app")
            await #expect(throws: RegistryError.self) { try await admit() }
            try await node.push([UInt8](repeating: 7, count: 4096), to: "app")
            try await admit()
        }
    }

    @Test func theKeyOfAFileNeedsItsBytes() async throws {
        try await AccessFixture.run { node in
            let blob: Descriptor = try await node.push(raw, to: "model")
            let (file, origin) = (
                FileList.File(path: "a", size: blob.size, digest: blob.digest), try node.repository("model")
            )
            let samples: [UInt8] = try await node.access.prover.prove(.samples(file), at: origin)
            let starts: [Int] = [6144, 22528, 38912, 55296]
            let middles: [UInt8] = starts.flatMap { raw[$0...].prefix(4096) }
            #expect(samples == middles)
            try node.damage(size: raw.count)
            let zeros: [UInt8] = try await node.access.prover.prove(.samples(file), at: origin)
            #expect(FileAccess(file, at: origin, samples: zeros) != FileAccess(file, at: origin, samples: samples))
        }
    }
}
