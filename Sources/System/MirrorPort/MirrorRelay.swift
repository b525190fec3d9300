import Glibc
import LinuxSystem
import Synchronization

/// Passes the connections of the mirror's port on to the agent's Unix socket, and ends them while the agent is silent.
/// It parses nothing. Thread-safe.
package final class MirrorRelay: Sendable {
    /// Each has a thread and a buffer: 512 × 128 KiB = 64 MiB.
    private static let maxConnections: Int = 512
    private static let bufferBytes: Int = 128 << 10
    private static let pollMilliseconds: Int32 = 250
    /// containerd stops reading while its disk is slow.
    private static let stallSeconds: Int = 300
    private static let request = Array("HEAD /v2/ HTTP/1.1\r\nHost: relay\r\nConnection: close\r\n\r\n".utf8)

    private let agentSocket: String
    private let isSilent = Atomic(false)
    private let connections = Atomic(0)
    private let hasHadClient = Atomic(false)

    package init(to agentSocket: String) { self.agentSocket = agentSocket }

    package var wasUsed: Bool { hasHadClient.load(ordering: .relaxed) }

    /// Accepts connections for the life of the process.
    package func serve(_ listener: File) -> Never {
        while true {
            do throws(SystemError) {
                try add(File(owning: try retrying("accept") { accept(listener.descriptor, nil, nil) }))
            } catch {
                ToleratedErrors.note("cannot relay a connection", error)
                usleep(100_000)
            }
        }
    }

    /// A connection that cannot be served is closed, and its client tries its next host.
    package func add(_ client: File) throws(SystemError) {
        hasHadClient.store(true, ordering: .relaxed)
        guard connections.load(ordering: .relaxed) < Self.maxConnections, !isSilent.load(ordering: .relaxed),
            let agent = try? StreamListener.connect(path: agentSocket, isBlocking: false)
        else { return }
        try Thread.start("relay") { [self] in
            withExtendedLifetime((client, agent)) { copy(between: client.descriptor, and: agent.descriptor) }
            connections.subtract(1, ordering: .relaxed)
        }.detach()
        connections.add(1, ordering: .relaxed)
    }

    /// Whether the agent responds in time. If it is there and does not, nothing is relayed until a later probe.
    package func probe(milliseconds: Int32 = 3000) -> Bool {
        do throws(SystemError) {
            let agent = try StreamListener.connect(path: agentSocket, isBlocking: false)
            defer { withExtendedLifetime(agent) {} }
            try retrying("send") { send(agent.descriptor, Self.request, Self.request.count, Int32(MSG_NOSIGNAL)) }
            var state = pollfd(fd: agent.descriptor, events: Int16(POLLIN), revents: 0)
            let responds: Bool = try retrying("poll") { poll(&state, 1, milliseconds) } > 0
            isSilent.store(!responds, ordering: .relaxed)
            return responds
        } catch {
            // Earlier probes have filled the backlog of a frozen agent.
            isSilent.store(error.errno == EAGAIN, ordering: .relaxed)
            return false
        }
    }

    /// During a response, all of the request has been read. Closing is then no reset, which would fail the pull.
    private func copy(between client: Int32, and agent: Int32) {
        var stall = timeval(tv_sec: Self.stallSeconds, tv_usec: 0)
        setsockopt(client, SOL_SOCKET, SO_SNDTIMEO, &stall, socklen_t(MemoryLayout<timeval>.size))
        var buffer = [UInt8](repeating: 0, count: Self.bufferBytes)
        var ends: [pollfd] = [client, agent].map { pollfd(fd: $0, events: Int16(POLLIN), revents: 0) }
        while !isSilent.load(ordering: .relaxed) {
            guard poll(&ends, 2, Self.pollMilliseconds) > 0 else { continue }
            for (from, to) in zip(ends, ends.reversed()) where from.revents != 0 {
                let count: Int = read(from.fd, &buffer, Self.bufferBytes)
                // Only the client's socket blocks. Any valid request fits the buffer of the agent's.
                guard count > 0, send(to.fd, buffer, count, Int32(MSG_NOSIGNAL)) == count else { return }
            }
        }
    }
}
