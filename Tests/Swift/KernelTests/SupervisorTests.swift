import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// While a partly fetched image is mounted the supervisor stays, whatever becomes of its workers and their program:
/// without it readers would get zeros (docs/internals/kernel.md, law 3).
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct SupervisorTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]
    /// A copy of chunkgate that a test may damage.
    let program: String

    init() throws {
        scratch = try ScratchDirectory("keeper")
        var random = SeededGenerator(seed: 11)
        (image, big) = try GateImage.random("image", chunks: 8, using: &random, in: scratch)
        program = scratch.appending("chunkgate")
        try Command.run("cp", Programs.path("chunkgate"), program)
    }

    /// Requires that the readers, and one that comes now, get the right bytes from whatever worker there is.
    private func expectServed(
        _ gate: RunningGate, _ path: String, _ readers: Readers? = nil, location: SourceLocation = #_sourceLocation
    ) throws {
        let client = try gate.connect()
        let late = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { late.finished == 1 && readers?.finished ?? 0 == readers?.count ?? 0 }
        #expect(try late.wait() == [.bytes(big)], sourceLocation: location)
        if let readers {
            #expect(try readers.wait().allSatisfy { $0 == .bytes(big) }, sourceLocation: location)
        }
        #expect(gate.process.poll() == nil, "the keeper ended: \(gate.process.log)", sourceLocation: location)
        #expect(try client.counters()[.selfEvents] == 0, sourceLocation: location)
        #expect(try client.counters()[.integrityGaps] == 0, sourceLocation: location)
        client.close()
        #expect(client.waitClosed())
    }

    private func executable(of pid: pid_t) throws -> String {
        String(decoding: try BytePath("/proc/\(pid)/exe").readLink(), as: UTF8.self)
    }

    @Test(arguments: [SIGHUP, SIGKILL]) func theSupervisorHoldsNothingOfWorkersThatAreGone(_ signal: Int32) throws {
        let gate = try RunningGate(scratch, arguments: ["--log-format", "json"])
        defer { gate.killAndUnmount() }
        /// Counts when worker `number` is ready: until then it gives the supervisor descriptors and takes some back.
        func descriptors(_ number: Int) throws -> Int {
            let isReady = Wait.until(.seconds(20)) {
                gate.process.log.split(separator: "\n").count { $0.contains("\"message\":\"ready\"") } == number
            }
            try #require(isReady, "\(gate.process.log)")
            return try Directory.names("/proc/\(gate.process.pid)/fd").count
        }
        let before = try descriptors(1)
        for number in 2...4 {
            kill(signal == SIGHUP ? gate.process.pid : try gate.child(), signal)
            #expect(try descriptors(number) == before)
        }
    }

    // MARK: The program

    enum Damage: String, CaseIterable, Sendable {
        case missing, text, truncated, foreign, ends0, ends1, ends2

        /// Puts something else in the program's place, as an installer would: by rename.
        func replace(_ program: String) throws {
            let new = program + ".new"
            switch self {
            case .missing: return try Directory.rename(program, to: program + ".away")
            case .text: try write("not a program\n", new)
            case .truncated: try Command.run("sh", "-c", "head -c 300000 \(program) >\(new)")
            case .foreign:
                try Command.run("cp", program, new)
                // Bytes 18 and 19 of an ELF file name the machine; 0xF3 is RISC-V.
                try File(path: new, flags: O_WRONLY).writeAll([0xF3, 0], at: 18)
            case .ends0, .ends1, .ends2: try write("#!/bin/sh\nexit \(rawValue.suffix(1))\n", new)
            }
            try retrying("chmod", new) { chmod(new, 0o755) }
            try Directory.rename(new, to: program)
        }

        private func write(_ text: String, _ path: String) throws {
            try File(path: path, flags: O_CREAT | O_WRONLY).writeAll(Array(text.utf8), at: 0)
        }
    }

    @Test(arguments: Damage.allCases)
    func aProgramThatDoesNotComeUpCostsNoReader(_ damage: Damage) throws {
        let gate = try RunningGate(scratch, program: program)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let readers = try Readers(20, path: info.path + "/big", offset: 0, length: big.count)
        _ = try client.miss()
        try damage.replace(program)
        kill(gate.process.pid, SIGHUP)
        #expect(client.waitClosed())
        // The supervisor's own program, which is on no disk any more.
        try expectServed(gate, info.path, readers)
        #expect(try executable(of: gate.child()) != program)
        #expect(gate.process.hasLogged("keeper: the program on disk fails to start"))

        // A good one is taken up at the next request.
        try Command.run("cp", Programs.path("chunkgate"), program + ".good")
        try Directory.rename(program + ".good", to: program)
        let old = try gate.child()
        kill(gate.process.pid, SIGHUP)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != old } ?? false })
        try expectServed(gate, info.path)
        #expect(try executable(of: gate.child()) == program)
    }

    @Test func withoutDescriptorsForAWorkerTheSupervisorWaitsForThem() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let readers = try Readers(5, path: info.path + "/big", offset: 0, length: big.count)
        _ = try client.miss()
        func limit(_ arguments: String...) throws -> String {
            try Command("prlimit", ["--pid", "\(gate.process.pid)"] + arguments).require()
        }
        let usual = try limit("--nofile", "--output=SOFT", "--noheadings").filter(\.isNumber)
        _ = try limit("--nofile=10:")
        kill(try gate.child(), SIGKILL)
        #expect(Wait.until(.seconds(20)) { gate.process.log.contains("EMFILE") })
        #expect(gate.process.poll() == nil && readers.finished == 0)
        _ = try limit("--nofile=\(usual):")
        try expectServed(gate, info.path, readers)
    }

    // MARK: Readers without a worker

    @Test func readersAreDeniedInTimeWhenNoWorkerComesUpAndServedByTheNext() throws {
        let gate = try RunningGate(scratch, program: program, arguments: ["--agent-away-deadline", "2s"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let before = try Readers(10, path: info.path + "/big", offset: 0, length: big.count)
        _ = try client.miss()
        // It neither works nor ends.
        let new = program + ".new"
        try File(path: new, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(
            Array("#!/bin/sh\nexec sleep 1000\n".utf8), at: 0)
        try Directory.rename(new, to: program)
        kill(gate.process.pid, SIGHUP)
        #expect(client.waitClosed())
        let after = try Readers(10, path: info.path + "/big", offset: 65_536, length: 4096)
        for readers in [before, after] { #expect(try readers.wait().allSatisfy { $0 == .failed(EIO) }) }
        // Later ones do not wait for their own two seconds.
        #expect(try Readers(1, path: info.path + "/big", offset: 200_000, length: 4096).wait() == [.failed(EIO)])
        #expect(Wait.until(.seconds(20)) { gate.process.log.contains("keeper: reads denied") })
        try Command.run("cp", Programs.path("chunkgate"), new)
        try Directory.rename(new, to: program)
        kill(gate.process.pid, SIGHUP)
        try expectServed(gate, info.path)
    }

    @Test(arguments: [LoopFileSystem.Kind.ext4, .xfs])
    func aWorkerStartsOnADiskThatHasFailed(_ kind: LoopFileSystem.Kind) throws {
        let disk = try LoopFileSystem(kind, size: kind.smallestSize)
        let deadlines = ["--deadline", "2s", "--agent-away-deadline", "4s"]
        let gate = try RunningGate(scratch, state: disk.path + "/state", arguments: deadlines)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        for chunk in 0..<3 { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        // The next worker knows of durable chunks only.
        #expect(Wait.until(.seconds(20)) { (try? image.durable(gate.state))?.residentCount == 3 })
        try client.awaitSync(of: blob)
        try disk.fail()
        let worker = try gate.child()
        kill(worker, SIGKILL)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        let resident = try Readers(1, path: info.path + "/big", offset: 0, length: 2 * GateImage.chunkSize)
        let absent = try Readers(1, path: info.path + "/big", offset: UInt64(5 * GateImage.chunkSize), length: 4096)
        let found = try resident.wait()
        // xfs gives nothing at all when it has shut down.
        if kind == .ext4 { #expect(found == [.bytes(Array(big[..<(2 * GateImage.chunkSize)]))]) }
        #expect(found != [.bytes([UInt8](repeating: 0, count: 2 * GateImage.chunkSize))])
        #expect(try absent.wait() == [.failed(EIO)])
        #expect(gate.process.poll() == nil)
    }

    @Test func aKilledWorkerThatCannotEndIsReplaced() throws {
        let disk = try LoopFileSystem(.ext4, size: 32 << 20)
        let gate = try RunningGate(scratch, blobOf: image, on: disk.path, arguments: ["--deadline", "2s"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        try client.fill(.init(blob: blob, chunk: 0), image.chunk(0))
        #expect(Wait.until(.seconds(20)) { (try? image.durable(gate.state))?.residentCount == 1 })
        let freeze = try Freeze(disk.path)
        defer { freeze.thaw() }
        #expect(try Wait.until(.seconds(20)) { try freeze.isComplete() })
        // The thread that writes sleeps where no signal reaches.
        try client.startFill(.init(blob: blob, chunk: 5), image.chunk(5), slot: 1)
        let worker = try gate.child()
        func states() -> [Character] {
            let threads = (try? Directory.names("/proc/\(worker)/task")) ?? []
            return threads.compactMap { thread in
                let stat = (try? readProcFile("/proc/\(worker)/task/\(thread)/stat")) ?? []
                return String(decoding: stat, as: UTF8.self).split(separator: ") ").last?.first
            }
        }
        #expect(Wait.until(.seconds(20)) { states().contains("D") })
        kill(worker, SIGKILL)
        // A thread may take a read while it dies, and that read fails (docs/internals/formats/gate-protocol.md,
        // "Takeover").
        #expect(Wait.until(.seconds(20)) { states().allSatisfy { "DZX".contains($0) } })
        let resident = try Readers(1, path: info.path + "/big", offset: 0, length: 4096)
        #expect(try resident.wait(seconds: 30) == [.bytes(Array(big[..<4096]))])
        #expect(!ProcessFixture.hasEnded(worker))
        freeze.thaw()
        try expectServed(gate, info.path)
    }

    // MARK: Starts

    @Test func aSecondGateOnAStateDirectoryRefusesToStartAndTouchesNothing() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        func expectRefused() throws {
            let second = try Command(
                Programs.path("chunkgate"),
                ["--state-dir", gate.state, "--run-dir", scratch.appending("run"), "--agent-user", ""]
            ).run()
            #expect(second.status == 1 && second.errors.contains("another chunkgate runs on \(gate.state)"))
        }
        try expectRefused()
        let neighbour = try Command(
            Programs.path("chunkgate"),
            ["--state-dir", scratch.appending("other"), "--run-dir", scratch.appending("run"), "--agent-user", ""]
        ).run()
        #expect(neighbour.status == 1 && neighbour.errors.contains("another chunkgate serves"), "\(neighbour.errors)")
        client.close()
        #expect(client.waitClosed())
        try expectServed(gate, info.path)
        // A worker without its supervisor is a gate as well.
        let worker = try gate.child()
        kill(gate.process.pid, SIGKILL)
        #expect(gate.process.wait(atMost: .seconds(20)) != nil)
        try expectRefused()
        kill(worker, SIGKILL)
        #expect(Wait.until(.seconds(20)) { ProcessFixture.hasEnded(worker) })
    }

    @Test func chunksThatWereJustWrittenAreKeptWhenTheWorkerIsReplaced() throws {
        var random = SeededGenerator(seed: 21)
        let (large, bytes) = try GateImage.random("large", chunks: 1024, using: &random, in: scratch)
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(large).path
        let readers = try Readers(1, path: path + "/big", offset: 0, length: bytes.count)
        try client.serve(large) { readers.finished == 1 }
        kill(gate.process.pid, SIGHUP)
        #expect(try readers.wait() == [.bytes(bytes)])
        #expect(client.waitClosed())
        let blobs = try gate.connect().open(large).blobs
        #expect(blobs.allSatisfy { $0.residentCount == $0.chunkCount }, "\(blobs)")
    }

    @Test(.engines("fanotify"))
    func aStartThatTheKernelRefusesSaysWhatToChange() throws {
        func start(_ state: String, _ prefix: String...) throws -> Command.Output {
            let arguments = ["--state-dir", state, "--run-dir", scratch.appending("run"), "--agent-user", ""]
            let words = ["env", "CHUNKGATE_DESCRIPTOR_STORE=1"] + prefix + [Programs.path("chunkgate")] + arguments
            return try Command(words[0], Array(words.dropFirst())).run()
        }
        let crowded = try start(
            scratch.appending("state"), "strace", "-f", "-o", scratch.appending("strace"), "-e", "trace=fanotify_init",
            "-e", "inject=fanotify_init:error=EMFILE")
        #expect(crowded.status == 1 && crowded.errors.contains("fs.fanotify.max_user_groups"), "\(crowded.errors)")

        let root = try scratch.makeDirectory("root")
        let layers = try ["lower", "upper", "work"].map { "\($0)dir=\(try scratch.makeDirectory($0))" }
        try Command.run("mount", "-t", "overlay", "overlay", "-o", layers.joined(separator: ","), root)
        defer { ScratchDirectory.unmountAll(beneath: root) }
        let container = try start(root + "/state")
        #expect(container.status == 1 && container.errors.contains("is on overlayfs"), "\(container.errors)")
    }

    @Test(.engines("fanotify"))
    func aRecoveryThatIsInterruptedDoesNotHideTheGap() throws {
        var gate = try RunningGate(scratch)
        _ = try gate.connect().open(image)
        gate.kill()
        gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        var killed: pid_t?
        // Other moments of the start each time; a supervisor that has no groups yet ends with its worker.
        for milliseconds in stride(from: UInt32(0), to: 60, by: 6) {
            if gate.process.wait(atMost: .milliseconds(20)) != nil { gate = try RunningGate(scratch) }
            #expect(Wait.until(.seconds(20)) { (try? gate.child()) != nil || gate.process.poll() != nil })
            usleep(1000 * milliseconds)  // the moment is what is tried
            if let worker = try? gate.child() {
                kill(worker, SIGKILL)
                killed = worker
            }
        }
        let hasReacted = Wait.until(.seconds(30)) {
            gate.process.poll() != nil || (try? gate.child()).map { $0 != killed } == true
        }
        #expect(hasReacted, "the keeper neither ends nor starts a worker")
        if gate.process.poll() != nil { gate = try RunningGate(scratch) }
        #expect(try gate.connect().open(image).tainted)
    }

    @Test func aSocketThatWasRemovedIsMadeAnewByTheNextWorker() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let place = try BytePath(gate.socket).status().st_ino
        kill(try gate.child(), SIGKILL)
        #expect(client.waitClosed())
        try expectServed(gate, info.path)
        #expect(try BytePath(gate.socket).status().st_ino == place, "chunkd could not have waited in its queue")
        // A client waits in the queue of the old one.
        let worker = try gate.child()
        kill(worker, SIGSTOP)
        let waiting = try PacketSocket.connect(path: gate.socket)
        try waiting.setReceiveTimeout(seconds: 10)
        try retrying("unlink", gate.socket) { unlink(gate.socket) }
        kill(worker, SIGKILL)
        // The supervisor continues a stopped worker, which may have refused the client before it was killed.
        while try waiting.receive(limit: GateProtocol.maxFrameSize) != nil {}
        try expectServed(gate, info.path)
    }

    @Test func noSignalButSIGKILLEndsTheSupervisor() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        client.close()
        #expect(client.waitClosed())
        for number in [
            SIGUSR1, SIGUSR2, SIGQUIT, SIGPIPE, SIGALRM, SIGVTALRM, SIGPROF, SIGXCPU, SIGIO, SIGTSTP, 34, 64,
        ] {
            kill(gate.process.pid, number)
        }
        try expectServed(gate, info.path)
    }
}

extension LoopFileSystem {
    /// The consequence of an I/O error at a bad moment: ext4 becomes read-only, xfs shuts down.
    func fail() throws {
        if kind == .xfs { return _ = try Command.run("xfs_io", "-x", "-c", "shutdown", path) }
        try Command.run("mount", "-o", "remount,errors=remount-ro", path)
        let device = try #require(
            try MountEntry.all().last { $0.mountPoint == path }?.source.split(separator: "/").last)
        try File(path: "/sys/fs/ext4/\(device)/trigger_fs_error", flags: O_WRONLY).writeAll(Array("1\n".utf8), at: 0)
    }
}
