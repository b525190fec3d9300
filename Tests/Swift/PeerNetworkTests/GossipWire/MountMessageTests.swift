import ChunkCore
import Gossip
import PeerNetwork
import TestSupport
import Testing

/// Messages between nodes and trackers.
@Suite struct MountMessageTests {
    private static func blob(_ number: UInt8) throws -> WireID {
        try #require(WireID(rawBytes: [UInt8](repeating: number, count: 32)))
    }

    private static func content(_ number: UInt8) throws -> GossipItem {
        let name = try #require(NodeName("n"))
        let version = ContentVersion(boot: 5, counter: 6)
        return .content(
            try #require(try ContentItem(node: name, blob: blob(number), version: version, payload: [3])))
    }

    @Test func aMessageComesBackAsItWas() throws {
        let messages = [
            MountMessage(),
            MountMessage(items: [try Self.content(1)], seek: .init(blobs: [try Self.blob(1)], limit: 4_096)),
            MountMessage(seek: .init(blobs: [], limit: 0, isTracker: true)),
            MountMessage(named: [
                .init(blob: try Self.blob(2), count: 9_000, nodes: [1, .max], records: [1, 3]),
                .init(blob: try Self.blob(3), count: 0, nodes: [], records: []),
            ]),
        ]
        for message in messages { #expect(try MountMessage(bytes: message.encoded()) == message) }
    }

    /// A tracker verifies it that way.
    @Test func aRequestIsAlsoAFrameOfGossip() throws {
        let item = try Self.content(1)
        let request = MountMessage(items: [item], seek: .init(blobs: [try Self.blob(1)], limit: 9))
        #expect(try GossipCodec.decode(request.encoded()).frame == GossipFrame(items: [item]))
    }

    @Test func aFullAnswerFits() throws {
        let nodes = [UInt64](repeating: .max, count: MountMessage.maxNodes)
        let records = [UInt8](repeating: 3, count: MountMessage.maxNodes)
        let message = MountMessage(named: [.init(blob: try Self.blob(1), count: 16_384, nodes: nodes, records: records)]
        )
        #expect(try message.encoded().count < MountMessage.maxBytes)
    }

    @Test func whatIsBeyondItsLimitsIsRefusedOrPassedOver() throws {
        #expect(throws: PeerWireError.self) {
            try MountMessage(bytes: [UInt8](repeating: 0, count: MountMessage.maxBytes + 1))
        }
        let many = MountMessage(
            seek: .init(blobs: [WireID](repeating: try Self.blob(1), count: MountMessage.maxBlobs + 1), limit: 1))
        #expect(throws: PeerWireError.self) { try MountMessage(bytes: many.encoded()) }
        let nodes = [UInt64](repeating: 1, count: MountMessage.maxNodes + 1)
        let long = MountMessage(named: [.init(blob: try Self.blob(1), count: 1, nodes: nodes, records: [])])
        #expect(try MountMessage(bytes: long.encoded()).named.isEmpty)
        // An id of three bytes.
        #expect(try MountMessage(bytes: [0x1A, 5, 0x0A, 3, 1, 2, 3]).seek == .init(blobs: [], limit: 0))
    }

    @Test func garbageIsAnErrorAndNeverATrap() throws {
        let seed = SeededGenerator.seedOfThisRun()
        print("seed \(seed)")
        var random = SplitMix64(seed: seed)
        let whole = try MountMessage(
            items: [try Self.content(1)], seek: .init(blobs: [try Self.blob(1)], limit: 7),
            named: [.init(blob: try Self.blob(2), count: 2, nodes: [1, 2], records: [1, 3])]
        ).encoded()
        for _ in 0..<3_000 {
            var bytes = whole
            for _ in 0..<3 {
                bytes[Int.random(in: 0..<bytes.count, using: &random)] = UInt8.random(in: 0...255, using: &random)
            }
            _ = try? MountMessage(bytes: bytes)
        }
    }
}
