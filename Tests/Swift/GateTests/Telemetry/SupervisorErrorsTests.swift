import LinuxSystem
import Testing

@testable import Gate

@Suite struct SupervisorErrorsTests {
    @Test func theWorkerReadsWhatTheSupervisorPublishes() throws {
        let supervisor = SupervisorErrors(file: try File.memory(name: "errors"))
        let worker = SupervisorErrors(file: supervisor.file)
        #expect(worker.count == 0)
        supervisor.publish(258)
        #expect(worker.count == 258)
        #expect(SupervisorErrors(file: nil).count == 0)
    }
}
