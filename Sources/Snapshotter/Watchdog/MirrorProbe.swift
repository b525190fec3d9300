import Glibc
import LinuxSystem
import MirrorPort

/// Finds out who listens on the mirror's port, and whether it responds. Nothing of a response is read.
struct MirrorProbe {
    private struct Request {
        let socket: File
        let began = ContinuousClock.now
        var isSent = false
    }

    /// Time after which a request is replaced, since the kernel retries a connection at ever longer intervals.
    private static let requestLimit = Duration.seconds(5)
    private static let text = Array("HEAD /v2/ HTTP/1.1\r\nHost: chunkwatch\r\nConnection: close\r\n\r\n".utf8)

    private let address: TCPAddress
    private let agent: UInt32
    private var request: Request?

    init(_ address: TCPAddress, agent: UInt32) { (self.address, self.agent) = (address, agent) }

    /// Blocks for about `MirrorWatch.shortPause` at most. The next look continues a request that is waiting.
    mutating func look() -> MirrorWatch.Sight {
        let pending = request.take().flatMap { .now - $0.began < Self.requestLimit ? $0 : nil }
        if let owner = PortOwner(of: address), owner.uid != agent { return .foreign }
        guard var current = pending ?? (try? Request(socket: address.connect())) else { return .closed }
        if !current.isSent, isReady(current.socket, for: POLLOUT) {
            guard send(current.socket.descriptor, Self.text, Self.text.count, Int32(MSG_NOSIGNAL)) > 0 else {
                return .closed
            }
            current.isSent = true
        }
        // A listener may have come or gone meanwhile. One whose owner cannot be found is not trusted.
        guard let owner = PortOwner(of: address) else { return pending == nil && current.isSent ? .foreign : .closed }
        guard owner.uid == agent else { return .foreign }
        if current.isSent, isReady(current.socket, for: POLLIN) { return .answered }
        request = current
        return .waiting
    }

    private func isReady(_ socket: File, for event: Int32) -> Bool {
        var state = pollfd(fd: socket.descriptor, events: Int16(event), revents: 0)
        return poll(&state, 1, Int32(MirrorWatch.shortPause / .milliseconds(1))) > 0
    }
}
