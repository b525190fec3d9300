import NIOCore

/// Bounds of the peer server. Value type.
package struct PeerServerLimits: Sendable {
    /// Open connections, handshakes included. Each keeps at most `keptSealedBytes` in memory, and most keep less: 512 ×
    /// 128 KiB = 64 MiB. When all places are taken, a new connection replaces one that waits for its client.
    package var connections = 512
    /// Concurrent handshakes of members, the same number for strangers, and the limit per address.
    package var handshakes = 64
    package var handshakesPerAddress = 16
    /// New handshakes of members per second and in a burst, and the same numbers for strangers. A core makes about
    /// 1,300 mutual handshakes per second, so 2 × 200 take 30 % of a core.
    package var handshakesPerSecond = 200
    package var handshakeBurst = 256
    /// New handshakes per address, per second and in a burst. A client opens up to 20 connections for chunks.
    package var handshakesPerSecondPerAddress = 20
    package var handshakeBurstPerAddress = 64
    /// Connections per node name. A client opens at most 44 (20 for chunks, 20 for layers and files, 4 for gossip).
    /// The rest is room for a client that has restarted or reloads its certificate.
    package var connectionsPerName = 96
    /// Time from accepting a connection to the end of its handshake.
    package var handshakeTimeout = TimeAmount.seconds(5)
    /// Time from the end of the handshake or of the last answer to the next request. It is longer than libcurl keeps an
    /// idle connection (CURLOPT_MAXAGE_CONN, 118 s), so the server closes first only to make room for a new connection.
    package var idleTimeout = TimeAmount.seconds(150)
    /// Time from the first to the last byte of a request.
    package var requestTimeout = TimeAmount.seconds(10)
    /// A client must take the bytes that wait in the socket (at most `highWatermark`) within this time.
    package var writeTimeout = TimeAmount.seconds(10)
    /// Time from the end of a request to the first byte of its answer. This is an upper bound; the handler has a
    /// shorter one.
    package var answerTimeout = TimeAmount.seconds(120)
    /// Bytes of the request line and all header fields. Ours are under 500.
    package var headBytes = 8192
    package var headerFields = 32
    /// Bytes that wait in one connection for its client before no more are read from disk.
    package var highWatermark = 256 << 10
    package var lowWatermark = 64 << 10
    /// Slices written before other connections of the event loop get their turn: 4 × 64 KiB.
    package var slicesPerTurn = 4
    /// Size of the buffer for sealed bytes that a connection keeps between two answers.
    package var keptSealedBytes = 128 << 10

    package init() {}

    /// The limits for a process that may open this many descriptors. Peers get at most a quarter of them, since images
    /// need the rest.
    package init(descriptors: Int) { connections = min(connections, descriptors / 4) }
}
