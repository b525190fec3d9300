import Glibc
import LinuxSystem
import TestSupport
import Testing

@Suite struct PortReservationTests {
    @Test func aReservedPortIsTheServersAloneWhetherItRunsOrNot() throws {
        let port = try Ports.free()
        var server: File? = try LoopbackListener.listen(port, isShared: true)
        var reservation: File? = try LoopbackListener.reserve(port)
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
        #expect(try server != nil && LoopbackListener.answers(port))
        server = nil
        // No client waits in the queue of a server that is not running.
        #expect(try !LoopbackListener.answers(port))
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
        // The server that comes back has the port, and can reserve it again.
        server = try LoopbackListener.listen(port, isShared: true)
        let next = try LoopbackListener.reserve(port)
        #expect(PortReservation.isReservation(next))
        reservation = nil
        server = nil
        #expect(reservation == nil && server == nil)
        #expect(throws: SystemError.self) { try LoopbackListener.listen(port) }
    }

    @Test func whatIsNoReservationIsToldApart() throws {
        let server = try LoopbackListener.listen(try Ports.free(), isShared: true)
        #expect(!PortReservation.isReservation(server))
        #expect(!PortReservation.isReservation(try File.memory(name: "test")))
        #expect(!PortReservation.isReservation(try PacketSocket.pair().0.file))
    }
}
