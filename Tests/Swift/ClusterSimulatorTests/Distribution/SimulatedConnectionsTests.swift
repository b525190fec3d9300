import ChunkCore
import Testing

@testable import ClusterSimulator

/// Simulated connections have the limits of a node's server.
@Suite struct SimulatedConnectionsTests {
    private func connections(descriptors: Int = 65_536) -> SimulatedConnections {
        SimulatedConnections((0..<300).compactMap { NodeName("node-\($0)") }, descriptors: descriptors)
    }

    /// A connection to node 0 whose handshake is over.
    private func connect(
        _ from: Int, _ connections: inout SimulatedConnections, _ kind: SimulatedConnections.Kind = .chunks
    ) throws -> UInt64 {
        guard case .new(let id, _) = connections.open(from: from, to: 0, kind, now: .zero), connections.noteReady(id)
        else { throw Refused() }
        return id
    }
    private struct Refused: Error {}

    @Test func handshakesAtOnceAreLimited() throws {
        var connections = connections()
        let opened = (1...100).map { connections.open(from: $0, to: 0, .chunks, now: .zero) }
        let refused = opened.count { $0 == .refused }
        #expect(refused == 36)
        #expect(connections.refused == 36)
        for case .new(let id, _) in opened { _ = connections.noteReady(id) }
        _ = try connect(100, &connections)
    }

    @Test func aNewcomerGetsThePlaceOfTheConnectionThatWaitedLongest() throws {
        // A quarter of them is for peers: two connections.
        var connections = connections(descriptors: 8)
        var ids: [UInt64] = []
        for node in 1...2 {
            ids.append(try connect(node, &connections))
            let isTaken = connections.begin(ids[node - 1], now: .zero)
            #expect(isTaken)
            connections.release(ids[node - 1])
        }
        _ = try connect(3, &connections)
        #expect(connections.most == 2)
        let kept = connections.open(from: 2, to: 0, .chunks, now: .zero)
        #expect(kept == .kept(ids[1]))
        _ = try connect(1, &connections)
    }

    @Test func mountsAtOnceAreLimited() throws {
        var connections = connections()
        var taken: [UInt64] = []
        var refused: [UInt64] = []
        for node in 1...130 {
            let id = try connect(node, &connections, .messages)
            if connections.begin(id, now: .zero) { taken.append(id) } else { refused.append(id) }
        }
        #expect(taken.count == 128)
        let first = try #require(taken.first)
        let last = try #require(refused.last)
        connections.release(first)
        let isTaken = connections.begin(last, now: .zero)
        #expect(isTaken, "the answered one has left room")
    }

    @Test func aConnectionIsClosedOnlyWhenNothingCameSince() throws {
        var connections = connections()
        let id = try connect(1, &connections, .messages)
        _ = connections.begin(id, now: .zero)
        let first = connections.release(id)
        _ = connections.begin(id, now: .zero)
        let second = connections.release(id)
        connections.closeUnused(id, since: first)
        let kept = connections.open(from: 1, to: 0, .messages, now: .zero)
        #expect(kept == .kept(id))
        connections.release(id)
        connections.closeUnused(id, since: second)
        _ = try connect(1, &connections, .messages)
    }
}
