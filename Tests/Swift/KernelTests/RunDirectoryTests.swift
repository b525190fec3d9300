import Glibc
import LinuxSystem
import TestSupport
import Testing

/// The directory in which chunkgate and chunkd both make sockets.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct RunDirectoryTests {
    /// A chunkd that starts at the same moment as a worker must be able to bind its control socket.
    @Test func aNewWorkerNeverClosesItToChunkd() throws {
        let scratch = try ScratchDirectory("run-directory")
        let gate = try RunningGate(scratch, arguments: ["--agent-user", "64710:64710"])
        try gate.connectSnapshotter().close()
        let run = scratch.appending("run")
        let (isOver, found) = (Monitor(false), Monitor<Set<mode_t>?>(nil))
        defer { isOver.update { $0 = true } }
        try Thread.start("modes") {
            var modes: Set<mode_t> = []
            var status = stat()
            while !isOver.withLock({ $0 }), lstat(run, &status) == 0 { modes.insert(status.st_mode & 0o7777) }
            found.update { [modes] in $0 = modes }
        }.detach()
        for _ in 0..<5 {
            let worker = try gate.child()
            kill(worker, SIGKILL)
            try #require(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
            try gate.connectSnapshotter().close()
        }
        isOver.update { $0 = true }
        try #require(Wait.until(.seconds(20)) { found.withLock { $0 != nil } })
        #expect(found.withLock { $0 } == [0o1770])
    }
}
