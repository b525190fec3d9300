import ControlAPI
import Integrity
import TestSupport
import Testing

@testable import Agent
@testable import AgentTestSupport
@testable import PullTestSupport

@Suite(.timeLimit(.minutes(2))) struct LayerNameTests {
    /// The fake gate does not know names of blobs, like a chunkgate that is not upgraded yet.
    @Test func imagesThatNameOneLayerAreReadThroughAnEarlierGateAlsoAfterARestart() async throws {
        let fixture = try AgentFixture()
        var random = SeededGenerator(seed: 1)
        let raw = random.compressibleBytes(2 << 20)
        var images: [TestImage] = []
        for isCompressed in [true, false] {
            images.append(
                try await TestImage.push(
                    raw, to: "\(fixture.host)/test/named:\(isCompressed)", compressed: isCompressed,
                    layer: SHA256.hash(raw), host: fixture.host))
        }
        func expectChunk(_ chunk: Int) async {
            for image in images {
                let (blob, range) = (image.blob, image.range(chunk..<chunk + 1))
                #expect(await off { fixture.gate.read(blob, range) } == .bytes(image.bytes(range)))
            }
        }
        try await fixture.run { agent in
            for image in images { _ = try await agent.service.mount(MountRequest(reference: image.reference)) }
            await expectChunk(1)
        }
        try await fixture.run { _ in await expectChunk(5) }
    }
}
