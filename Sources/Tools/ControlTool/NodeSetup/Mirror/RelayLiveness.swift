import Glibc
import LinuxSystem
import Synchronization

/// Answers the kubelet's liveness probe. A command would not do: it cannot start in a frozen container, and the kubelet
/// does not count that as a failure. Thread-safe.
final class RelayLiveness: Sendable {
    /// A round may wait for a slow disk.
    private static let roundLimit: Duration = .seconds(60)

    private let lastRound = Mutex(ContinuousClock.now)

    func noteRound() { lastRound.withLock { $0 = .now } }

    func response(at now: ContinuousClock.Instant) -> String {
        let status: String = now - lastRound.withLock { $0 } < Self.roundLimit ? "200 OK" : "503 Service Unavailable"
        return "HTTP/1.1 \(status)\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    }

    func serve(_ listener: File) -> Never {
        while true {
            do throws(SystemError) {
                answer(File(owning: try retrying("accept") { accept(listener.descriptor, nil, nil) }))
            } catch {
                ToleratedErrors.note("cannot answer a probe", error)
                usleep(100_000)
            }
        }
    }

    private func answer(_ client: File) {
        defer { withExtendedLifetime(client) {} }
        var state = pollfd(fd: client.descriptor, events: Int16(POLLIN), revents: 0)
        var request = [UInt8](repeating: 0, count: 4096)
        guard poll(&state, 1, 1000) > 0, read(client.descriptor, &request, 4096) > 0 else { return }
        let bytes = Array(response(at: .now).utf8)
        send(client.descriptor, bytes, bytes.count, Int32(MSG_NOSIGNAL))
    }
}
