import ArgumentParser
import ControlAPI
import Glibc

struct TopCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "top",
        abstract: "Show current read and download rates.",
        discussion: """
            EXAMPLES:
              chunkctl top
              chunkctl top | cat
              chunkctl top -o json | jq '.sources[] | select(.bytesPerSecond > 0)'

            Redraws every two seconds on a terminal until interrupted. With -o json, and where standard \
            output is not a terminal, it measures for one second and shows the result once.
            """)

    @OptionGroup var common: CommonOptions

    func run() async throws {
        let client = try common.client()
        let isLive = common.output == .table && Console.isTerminal(STDOUT_FILENO)
        var before = Look(stat: try await client.stat(), peers: try await client.peers())
        repeat {
            try await Task.sleep(for: isLive ? .seconds(2) : .seconds(1))
            let after = Look(stat: try await client.stat(), peers: try await client.peers())
            let rates = RatesOutput(from: before, to: after)
            if isLive { Console.clear() }
            try Console.show(rates, as: common.output) { TopText.text(rates) }
            before = after
        } while isLive
    }
}

/// chunkd's statistics at one moment.
struct Look {
    var stat: StatReply
    var peers: PeersReply

    var sentBytes: UInt64 { peers.peers.reduce(0) { $0 + $1.sentBytes } }
}

/// `chunkctl top -o json`: changes between two looks, per second.
struct RatesOutput: Encodable, Equatable {
    struct Source: Encodable, Equatable {
        var source: String
        var bytesPerSecond: Double
        var chunksPerSecond: Double
        var errors: UInt64
    }

    var seconds: Double
    var gateConnected: Bool
    var mirrorOnly: Bool?
    var readBytesPerSecond: Double
    var hitsPerSecond: Double
    var missesPerSecond: Double
    var failedReadsPerSecond: Double
    var blockedReaders: UInt64
    var oldestBlockedSeconds: Double
    var sentBytesPerSecond: Double
    var sources: [Source]
    /// Number of other members of the cluster, by state.
    var peers: [String: Int]
    var downloads: [DownloadStatus]?

    init(from first: Look, to second: Look) {
        let (before, after) = (first.stat, second.stat)
        // If chunkd was restarted between the two looks, count everything since its start.
        let isNew = after.uptimeSeconds < before.uptimeSeconds
        let base = isNew ? StatReply() : before
        let span = max(0.001, after.uptimeSeconds - (isNew ? 0 : before.uptimeSeconds))
        func rate(_ now: UInt64, _ then: UInt64) -> Double { now > then ? Double(now - then) / span : 0 }
        (seconds, downloads) = (span, after.downloads)
        gateConnected = after.gateConnected
        mirrorOnly = after.mirrorOnly
        readBytesPerSecond = rate(after.reads.bytesRead, base.reads.bytesRead)
        hitsPerSecond = rate(after.reads.hits, base.reads.hits)
        missesPerSecond = rate(after.reads.misses, base.reads.misses)
        failedReadsPerSecond = rate(after.reads.denied, base.reads.denied)
        blockedReaders = after.reads.blockedReaders
        oldestBlockedSeconds = after.reads.oldestBlockedSeconds
        sentBytesPerSecond = rate(second.sentBytes, isNew ? 0 : first.sentBytes)
        sources = after.sources.map { source in
            let old = base.sources.first { $0.source == source.source }
            return Source(
                source: source.source, bytesPerSecond: rate(source.bytes, old?.bytes ?? 0),
                chunksPerSecond: rate(source.chunks, old?.chunks ?? 0),
                errors: source.errors - min(source.errors, old?.errors ?? 0))
        }
        peers = Dictionary(grouping: second.peers.peers.filter { $0.state != "self" }, by: \.state).mapValues(\.count)
    }
}

/// The output of `chunkctl top` for people.
enum TopText {
    static func text(_ rates: RatesOutput) -> String {
        let blocked =
            rates.blockedReaders == 0
            ? "none" : "\(rates.blockedReaders), oldest \(Table.seconds(rates.oldestBlockedSeconds))"
        let peers = rates.peers.sorted { $0.key < $1.key }.map { "\($0.value) \($0.key)" }.joined(separator: ", ")
        let absence = rates.mirrorOnly == true ? "none (mirror only)" : "DISCONNECTED"
        let pairs = [
            ("chunkgate", rates.gateConnected ? "connected" : absence),
            ("intercepted reads", bytes(rates.readBytesPerSecond)),
            ("cache hits", perSecond(rates.hitsPerSecond)),
            ("cache misses", perSecond(rates.missesPerSecond)),
            ("failed reads", perSecond(rates.failedReadsPerSecond)),
            ("blocked readers", blocked),
            ("peers", peers.isEmpty ? "none" : peers),
            ("sent to peers", bytes(rates.sentBytesPerSecond)),
        ]
        let head: String = ([Table.pairs(pairs)] + DownloadsText.parts(rates.downloads)).joined(separator: "\n\n")
        guard !rates.sources.isEmpty else { return head }
        let rows = rates.sources.map { [$0.source, bytes($0.bytesPerSecond), "\($0.errors)"] }
        return head + "\n\n"
            + Table.render(header: ["SOURCE", "BYTES", "ERRORS"], rows: rows, right: [1, 2])
    }

    private static func bytes(_ rate: Double) -> String { Table.bytes(UInt64(rate)) + "/s" }
    private static func perSecond(_ rate: Double) -> String { Table.ratio(rate) + "/s" }
}
