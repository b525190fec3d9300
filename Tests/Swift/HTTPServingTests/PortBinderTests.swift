import Glibc
import HTTPServing
import LinuxSystem
import NIOCore
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(1))) struct PortBinderTests {
    private let directory: TemporaryDirectory
    private let port: UInt16

    init() throws {
        (directory, port) = (try TemporaryDirectory(), try Ports.free())
        try PortBinder.serve([Int(port)], at: directory.path + "/s")
    }

    private func socket(port: UInt16) throws -> File {
        let address = try SocketAddress(ipAddress: "0.0.0.0", port: Int(port))
        return try PortBinder.socket(boundTo: address, by: directory.path + "/s")
    }

    @Test func theSocketEndsWithItsOwner() throws {
        for _ in 0..<2 {
            let file = try socket(port: port)
            try StreamListener.listen(file)
            #expect(try withExtendedLifetime(file) { try LoopbackListener.answers(port) })
        }
        #expect(Wait.until(.seconds(20)) { (try? LoopbackListener.answers(port)) == false })
    }

    @Test func noOtherPortIsBound() throws {
        let other = try Ports.free()
        let error = #expect(throws: SystemError.self) { try socket(port: other) }
        #expect(error?.errno == EACCES)
    }

    @Test(arguments: ["0.0.0.0", "localhost 1", "0.0.0.0 65536", "0.0.0.0 -1"])
    func aMalformedRequestIsRefused(text: String) throws {
        let binder = try PacketSocket.connect(path: directory.path + "/s")
        try binder.send(Array(text.utf8), descriptors: [try File.memory(name: "test")])
        #expect(try binder.receive(limit: 1)?.bytes == [UInt8(EINVAL)])
        _ = try socket(port: port)
    }
}
