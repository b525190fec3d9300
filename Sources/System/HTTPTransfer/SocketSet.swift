import CCurl
import Glibc

/// The sockets that one multi handle waits for (CURLMOPT_SOCKETFUNCTION). Transfer thread only.
///
/// curl_multi_perform(3) makes a system call for every transfer each time one of them has data. With this set, libcurl
/// is called only for the sockets that are ready.
final class SocketSet {
    /// poll(2) events by socket.
    private var wanted: [Int32: Int16] = [:]
    private var entries: [pollfd] = []

    /// The set must outlive the handle.
    init(of multi: UnsafeMutableRawPointer) {
        ccurl_multi_set_socket_callback(multi, curlSocket, Unmanaged.passUnretained(self).toOpaque())
    }

    fileprivate func change(_ socket: Int32, to what: Int32) {
        let events: Int32 = (what & CURL_POLL_IN != 0 ? POLLIN : 0) | (what & CURL_POLL_OUT != 0 ? POLLOUT : 0)
        wanted[socket] = events == 0 ? nil : Int16(events)
    }

    /// Waits until a socket is ready or `wakeUp` is readable. Returns the entries of the sockets that are ready.
    func wait(milliseconds: Int32, wakeUp: Int32) -> [pollfd] {
        entries.removeAll(keepingCapacity: true)
        entries.append(pollfd(fd: wakeUp, events: Int16(POLLIN), revents: 0))
        for (socket, events) in wanted { entries.append(pollfd(fd: socket, events: events, revents: 0)) }
        guard poll(&entries, nfds_t(entries.count), milliseconds) > 0 else { return [] }
        return entries.dropFirst().filter { $0.revents != 0 }
    }

    /// The events for curl_multi_socket_action(3); nil if libcurl has lost interest in them, as for a paused transfer.
    /// An error counts as readiness, so that the read or write reports its cause.
    func action(for ready: pollfd) -> Int32? {
        let isBroken: Bool = Int32(ready.revents) & (POLLERR | POLLHUP | POLLNVAL) != 0
        let events: Int32 = Int32((wanted[ready.fd] ?? 0) & (isBroken ? ~0 : ready.revents))
        guard events != 0 else { return nil }
        return (events & POLLIN != 0 ? CURL_CSELECT_IN : 0) | (events & POLLOUT != 0 ? CURL_CSELECT_OUT : 0)
    }
}

/// CURLMOPT_SOCKETFUNCTION
private func curlSocket(
    _ easy: UnsafeMutableRawPointer?, _ socket: Int32, _ what: Int32, _ user: UnsafeMutableRawPointer?,
    _ socketUser: UnsafeMutableRawPointer?
) -> Int32 {
    if let easy, what != CURL_POLL_REMOVE { Exchange.of(easy)?.socket = socket }
    if let user { Unmanaged<SocketSet>.fromOpaque(user).takeUnretainedValue().change(socket, to: what) }
    return 0
}
