import Glibc
import LinuxSystem
import TestSupport

/// A registry that takes connections and never answers.
struct SilentServer {
    let host: String
    private let listener: File

    init() throws {
        let port: UInt16 = try Ports.free()
        (host, listener) = ("127.0.0.1:\(port)", try LoopbackListener.listen(port))
    }

    /// Whether a client has connected.
    var isAsked: Bool {
        var entry = pollfd(fd: listener.descriptor, events: Int16(POLLIN), revents: 0)
        return poll(&entry, 1, 0) == 1
    }
}
