import Glibc
import LinuxSystem
import Testing

@testable import MirrorPort
@testable import Watchdog

@Suite("The mirror's port", .timeLimit(.minutes(1))) struct PortTests {
    private let listener: File
    private let address: TCPAddress

    init() throws {
        let file = File(owning: socket(AF_INET, Int32(SOCK_STREAM.rawValue | SOCK_CLOEXEC.rawValue), 0))
        var bound = sockaddr_in()
        bound.sin_family = sa_family_t(AF_INET)
        bound.sin_addr.s_addr = inet_addr("127.0.0.1")
        var length = socklen_t(MemoryLayout<sockaddr_in>.size)
        let status = withUnsafeMutablePointer(to: &bound) { pointer in
            pointer.withMemoryRebound(to: sockaddr.self, capacity: 1) {
                bind(file.descriptor, $0, length) | getsockname(file.descriptor, $0, &length)
            }
        }
        try #require(status == 0)
        listener = file
        address = try #require(TCPAddress("127.0.0.1:\(UInt16(bigEndian: bound.sin_port))"))
    }

    @Test func addresses() {
        #expect(TCPAddress("[::1]:4712") != nil && TCPAddress("[::1]:4712") != TCPAddress("127.0.0.1:4712"))
        for text in ["", ":1", "127.0.0.1", "127.0.0.1:0", "127.0.0.1:65536", "::1:1", "[127.0.0.1]:1", "localhost:1"] {
            #expect(TCPAddress(text) == nil, "\(text)")
        }
    }

    @Test func anAddressIsReservedBeforeTheHostHasIt() throws {
        let later = try #require(TCPAddress("192.0.2.1:\(address.port)"))
        #expect(PortReservation.isReservation(try later.reserve(for: geteuid())))
    }

    @Test("a probe tells a closed port, another user's, a silent one and a serving one apart")
    func probe() throws {
        var (ours, other) = (MirrorProbe(address, agent: geteuid()), MirrorProbe(address, agent: geteuid() + 1))
        #expect(ours.look() == .closed)
        try #require(listen(listener.descriptor, 8) == 0)
        #expect(other.look() == .foreign)
        #expect(PortOwner(of: address)?.program().contains("(pid \(getpid()), user \(geteuid()))") == true)
        #expect(ours.look() == .waiting)
        let connection = File(owning: accept(listener.descriptor, nil, nil))
        #expect(write(connection.descriptor, "H", 1) == 1)
        #expect(ours.look() == .answered)
    }

    @Test("a connection ends without a reset, also if its server sends more")
    func ending() throws {
        try #require(listen(listener.descriptor, 8) == 0)
        let client = try address.connect()
        let server = File(owning: accept(listener.descriptor, nil, nil))
        var bytes = [UInt8](repeating: 0, count: 8)
        #expect(read(client.descriptor, &bytes, 8) == -1)
        #expect(try ProcessSockets(pid: getpid()).endConnections(to: address) == 1)
        #expect(write(server.descriptor, "ab", 2) == 2)
        #expect(read(client.descriptor, &bytes, 8) == 2)
        #expect(read(client.descriptor, &bytes, 8) == 0)
        withExtendedLifetime(server) {}
    }

    @Test("a descriptor that the process has closed since it was listed is skipped")
    func closedDescriptor() throws {
        let sockets = try ProcessSockets(pid: getpid())
        #expect(try sockets.copy(of: listener.descriptor) != nil)
        // Another test could reuse a lower number.
        #expect(try sockets.copy(of: .max) == nil)
    }
}
