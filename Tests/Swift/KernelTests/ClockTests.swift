import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// A wall clock that jumps by a day, as after a battery's end or a wrong time server.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ClockTests {
    private static let day = 86_400

    @Test func aStepOfADayMovesNoDeadline() throws {
        let scratch = try ScratchDirectory("clock")
        var random = SeededGenerator(seed: 41)
        let (image, big) = try GateImage.random("image", chunks: 24, using: &random, in: scratch)
        let clock = try SteppedClock()
        // The static chunkgate ignores LD_PRELOAD, and time namespaces do not cover the wall clock.
        let gate = try RunningGate(
            scratch, program: Programs.buildDirectory + "/dynamicgate",
            arguments: ["--deadline", "3s", "--agent-away-deadline", "60s"], environment: clock.environment)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        func dates() -> Set<Substring> { Set(gate.process.log.split(separator: "\n").map { $0.prefix(10) }) }
        let readers = try Readers(4, path: info.path + "/big", offset: 0, length: 4096)
        let wanted = try client.miss()
        for (number, step) in [Self.day, -Self.day].enumerated() {
            try clock.set(secondsAhead: step)
            // A line of the log shows that the gate goes by the new time.
            try client.fill(.init(blob: blob, chunk: 1), [1])
            #expect(Wait.until(.seconds(1)) { dates().count == 2 + number })
            // Two looks at the deadlines: nothing else tells that they have been.
            usleep(500_000)
            #expect(readers.finished == 0, "denied by a step of \(step) s")
        }
        try client.fill(wanted, image.chunk(Int(wanted.chunk)))
        try client.serve(image) { readers.finished == 4 }
        #expect(try readers.wait().allSatisfy { $0 == .bytes(Array(big[..<4096])) })
        // The deadline is what it was.
        let started = Monotonic.now
        let late = try Readers(1, path: info.path + "/big", offset: UInt64(20 * GateImage.chunkSize), length: 4096)
        #expect(try late.wait() == [.failed(EIO)])
        #expect((2900..<4500).contains(Monotonic.now.milliseconds(since: started)))
    }
}
