/// Decides which transfer thread runs an exchange, and when a client needs another thread. Pure value.
///
/// A connection belongs to the thread that opened it. An exchange therefore goes to a thread that has an idle connection
/// to its origin. Otherwise an origin would get its peak number of connections from every thread, and peers refuse
/// that many. A new connection goes to the thread with the fewest downloads, which are the exchanges for blobs.
struct ThreadPlacement {
    /// One running exchange.
    struct Location: Equatable {
        let thread: Int
        let origin: String
        let isDownload: Bool
    }

    private struct Load {
        var downloads: Int = 0
        var exchanges: Int = 0
    }

    private struct Connections {
        /// The thread of each connection that may still be open.
        var idle: [Int] = []
        var running: Int = 0
    }

    /// The thread that lasts as long as its client.
    static let firstThread: Int = 0
    /// With fewer connections than this, an origin gets another one if its idle ones are on crowded threads. Otherwise
    /// many peers that were first called one after the other would share one thread for good.
    private static let fewConnections: Int = 4
    /// Limit of remembered origins, besides those with running exchanges.
    private static let maxOrigins: Int = 1024

    private let maxThreads: Int
    private var loads: [Int: Load] = [firstThread: Load()]
    private var origins: [String: Connections] = [:]

    init(maxThreads: Int) { self.maxThreads = maxThreads }

    var threads: Int { loads.count }

    /// Places an exchange. `start` is called with the number of a thread that is needed, and returns whether it runs.
    mutating func begin(_ origin: String, isDownload: Bool, start: (Int) -> Bool) -> Location {
        if origins[origin] == nil, origins.count >= Self.maxOrigins {
            origins = origins.filter { $0.value.running > 0 }
        }
        var connections: Connections = origins[origin] ?? Connections()
        var thread: Int = leastLoaded(loads.keys) ?? Self.firstThread
        let mayGrow: Bool = isDownload && loads.count < maxThreads && downloads(thread) > 0
        let mayMove: Bool = isDownload && connections.idle.count + connections.running < Self.fewConnections
        if let known = leastLoaded(connections.idle),
            !mayMove || downloads(known) < (mayGrow ? 0 : downloads(thread)) + 2
        {
            thread = known
        } else if mayGrow, let free = (0..<maxThreads).first(where: { loads[$0] == nil }), start(free) {
            thread = free
        }
        if let index = connections.idle.firstIndex(of: thread) { connections.idle.remove(at: index) }
        connections.running += 1
        origins[origin] = connections
        loads[thread, default: Load()].exchanges += 1
        if isDownload { loads[thread]?.downloads += 1 }
        return Location(thread: thread, origin: origin, isDownload: isDownload)
    }

    mutating func end(_ location: Location) {
        loads[location.thread]?.exchanges -= 1
        if location.isDownload { loads[location.thread]?.downloads -= 1 }
        origins[location.origin]?.running -= 1
        origins[location.origin]?.idle.append(location.thread)
    }

    /// Removes a thread and its connections. False if it has exchanges or is the first.
    mutating func retire(_ thread: Int) -> Bool {
        guard thread != Self.firstThread, loads[thread]?.exchanges == 0 else { return false }
        loads[thread] = nil
        for origin in Array(origins.keys) { origins[origin]?.idle.removeAll { $0 == thread } }
        return true
    }

    private func downloads(_ thread: Int) -> Int { loads[thread]?.downloads ?? 0 }

    private func leastLoaded(_ threads: some Sequence<Int>) -> Int? {
        threads.min { (downloads($0), $0) < (downloads($1), $1) }
    }
}
