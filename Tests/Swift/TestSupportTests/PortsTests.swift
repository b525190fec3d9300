import TestSupport
import Testing

@Suite struct PortsTests {
    @Test func twoProcessesOfTestsNeverGetTheSamePort() throws {
        let processes = [try Ports(), try Ports()]
        // Each goes through all of its ports more than once.
        let given = try processes.map { ports in Set(try (0..<13_000).map { _ in try ports.next() }) }
        #expect(given.allSatisfy { $0.count > 500 })
        #expect(given[0].isDisjoint(with: given[1]))
    }
}
