import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception
import TestSupport
import Testing

@testable import Gate

/// What the gate does about the kernel and the host that it finds. scripts/try-kernel boots kernels that fail the test.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct KernelDefectTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("defect")
        var random = SeededGenerator(seed: 55)
        (image, big) = try GateImage.random("image", chunks: 16, using: &random, in: scratch)
    }

    private func expectRightBytes(at path: String, from client: GateClient) throws {
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
    }

    @Test func theKernelTestRunsAtEveryStartAndLeavesNothingBehind() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let counters = try gate.connect().counters()
        let verdict = KernelVerdict(reads: KernelTest.reads(), release: HostSystem.release)
        #expect([.sound, .shortSucceeds].contains(verdict.reads))
        #expect(counters[.kernelDefect] == verdict.defect?.rawValue ?? 0)
        #expect(Wait.until(.seconds(20)) { gate.process.log.contains("kernel tested") })
        // Its mounts have no place, so only a descriptor could keep them.
        let descriptors = "/proc/\(try gate.child())/fd"
        for name in try Directory.names(descriptors) {
            guard let file = try? File(naming: "\(descriptors)/\(name)") else { continue }
            let ramfs = FileSystemKind(magic: 0x8584_58F6)
            do throws(SystemError) {
                let kind = try file.fileSystem()
                #expect(![.erofs, ramfs].contains(kind))
            } catch {
                // The FUSE mount of the device files has no statfs.
                #expect(TestSupport.EngineChoice.isFuse && error.errno == ENOSYS)
            }
        }
    }

    @Test func anotherProgramsMountDoesNotHoldTheEngine() throws {
        let other = try RunningGate(try ScratchDirectory("other"), arguments: ["--engine", "fanotify"])
        defer { other.killAndUnmount() }
        _ = try other.connect().open(image)
        let first = try RunningGate(scratch, arguments: ["--engine", "fanotify"])
        _ = try first.connect().open(image)
        first.stop()
        let second = try RunningGate(scratch, arguments: ["--engine", "loop"])
        defer { second.killAndUnmount() }
        #expect(try second.connect().counters()[.deviceFiles] == GateProtocol.ReadWay.loopDevices.rawValue)
    }

    /// Direct I/O on a tree waits for its answer on every kernel, as all reads of `fuse` do on Linux 6.12.
    @Test(arguments: [("fanotify", "fullblock"), ("fuse", "fullblock"), ("loop", "fullblock"), ("tree", "direct")])
    func aKilledReaderExitsAndOthersKeepWaiting(engine: String, flag: String) throws {
        let gate = try RunningGate(scratch, arguments: ["--engine", engine])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let (killed, stopped) = (try reader(info.path, flag, "killed"), try reader(info.path, flag, "stopped"))
        let waiting: UInt64 = flag == "direct" ? 2 : 1
        #expect(try Wait.until(.seconds(20)) { try client.counters()[.blockedReaders] ?? 0 >= waiting })
        stopped.signal(SIGSTOP)
        killed.signal(SIGKILL)
        #expect(killed.wait(atMost: .seconds(20)) != nil)
        stopped.signal(SIGCONT)
        try client.serve(image) { stopped.poll() != nil }
        #expect(try File(path: scratch.appending("stopped"), flags: O_RDONLY).contents(limit: 4 << 20) == big)
        #expect(try client.counters()[.denied] == 0)
    }

    private func reader(_ path: String, _ flag: String, _ name: String) throws -> ProcessFixture {
        try ProcessFixture(
            ["dd", "if=\(path)/big", "of=\(scratch.appending(name))", "bs=1M", "iflag=\(flag)"],
            logFile: scratch.appending(name + ".log"))
    }

    @Test(arguments: ["fuse", "loop", "tree"])
    func anAbortedConnectionIsReplaced(_ engine: String) throws {
        let gate = try RunningGate(scratch, arguments: ["--engine", engine])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        let old = try File(path: path + "/big", flags: O_RDONLY)
        let waiting = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        _ = try client.miss()
        // A connection is named by the device number of its file system. The worker has the device files' root open.
        let descriptors = "/proc/\(try gate.child())/fd"
        let roots = try Directory.names(descriptors).map { "\(descriptors)/\($0)" }
            .filter { (try? File(naming: $0).path()) == "/" }
        let root = try File(naming: engine == "tree" ? path : try #require(roots.first))
        let device = try FileIdentity(descriptor: root.descriptor).device
        let control = try scratch.makeDirectory("control")
        try Command.run("mount", "-t", "fusectl", "none", control)
        try Command.run("sh", "-c", "echo 1 >\(control)/\(device & 0xFF | device >> 12 & 0xFFF00)/abort")
        #expect(client.waitClosed())
        let next = try gate.connect()
        #expect(try next.open(image).path == path)
        try expectRightBytes(at: path, from: next)
        if case .bytes(let bytes) = try waiting.wait()[0] { #expect(bytes == big) }
        #expect(try next.counters()[.lostMounts] == (engine == "loop" ? 0 : 1))
        if engine == "loop" { #expect(try old.bytes(at: 0, count: big.count) == big) }
        #expect(gate.process.hasLogged("connection was aborted"))
        #expect(gate.process.log.split(separator: "\n").count { $0.contains("connection was aborted") } == 1)
        // The supervisor has the new connection.
        kill(gate.process.pid, SIGHUP)
        #expect(next.waitClosed())
        #expect(try gate.connect().counters()[.lostMounts] == 0)
    }

    @Test func theRequestsOfAnAbortedConnectionLeaveTheJournal() throws {
        let journal = try AccessJournal.create(capacity: 8)
        let records = (0..<2).map {
            AccessJournal.Record(
                descriptor: Int32($0), shard: $0, device: 6, inode: 1, range: 0..<1, since: .now, pid: 9)
        }
        records.forEach(journal.record)
        try journal.erase(shard: 0)
        #expect(try journal.pending() == [records[1]])
    }

    @Test func theHostsOpenSSLConfigurationIsIgnored() throws {
        let configuration = scratch.appending("openssl.cnf")
        let text = """
            openssl_conf = init
            [init]
            providers = providers
            alg_section = algorithms
            [providers]
            fips = on
            [on]
            activate = 1
            [algorithms]
            default_properties = fips=yes

            """
        try File(path: configuration, flags: O_CREAT | O_WRONLY).writeAll(Array(text.utf8), at: 0)
        let gate = try RunningGate(scratch, environment: ["OPENSSL_CONF": configuration, "OPENSSL_ia32cap": "~0"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        try expectRightBytes(at: try client.open(image).path, from: client)
        let environment = String(decoding: try readProcFile("/proc/\(try gate.child())/environ"), as: UTF8.self)
        #expect(!environment.contains("OPENSSL_"))

        // The default file needs no variable. Only this gate sees it replaced.
        let own = try ScratchDirectory("openssl")
        let program = own.appending("with-configuration")
        let script = """
            #!/bin/sh
            exec unshare --mount sh -ec 'mount --bind \(configuration) /etc/ssl/openssl.cnf; exec "$@"' sh \
                \(Programs.path("chunkgate")) "$@"
            """
        try File(path: program, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(Array(script.utf8), at: 0)
        let second = try RunningGate(own, program: program)
        defer { second.killAndUnmount() }
        #expect(try second.connect().open(image).mounted)
    }
}
