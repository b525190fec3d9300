import ChunkCore
import Glibc
import LinuxSystem
import ReadInterception
import TestSupport
import Testing

/// systemd's part towards chunkgate: it takes descriptors with their names (sd_notify(3)) and hands them to the next
/// process (sd_listen_fds(3)). With the real one: Tests/Packaging/try.
final class FakeDescriptorStore: Sendable {
    private let socket: PacketSocket
    private let address: String
    private let held = Monitor<[(name: String, file: File)]>([])

    /// - Parameter hasStore: false for a unit without FileDescriptorStoreMax=.
    init(_ scratch: ScratchDirectory, hasStore: Bool = true) throws {
        address = scratch.appending("notify")
        let file = File(owning: Glibc.socket(AF_UNIX, Int32(SOCK_DGRAM.rawValue | SOCK_CLOEXEC.rawValue), 0))
        try PacketSocket.withAddress(address) { address, length throws(SystemError) in
            try retrying("bind") { bind(file.descriptor, address, length) }
        }
        socket = PacketSocket(owning: file)
        try Thread.start("notify") { [self] in
            while let message = try? socket.receive(limit: 4096, maxDescriptors: 1) { if hasStore { take(message) } }
        }
    }

    deinit { socket.shutdown() }

    private func take(_ message: PacketSocket.Message) {
        let lines = String(decoding: message.bytes, as: UTF8.self).split(separator: "\n")
        guard let name = lines.first(where: { $0.hasPrefix("FDNAME=") })?.dropFirst(7) else { return }
        held.update { held in
            if lines.contains("FDSTOREREMOVE=1") { held.removeAll { $0.name == name } }
            if lines.contains("FDSTORE=1"), let file = message.descriptors.first { held.append((String(name), file)) }
        }
    }

    var names: [String] { held.withLock { $0.map(\.name) } }

    /// The fanotify groups among them.
    var groups: [File] { files(of: "anon_inode:[fanotify]") }

    var journal: File? { files(of: "/memfd:chunkgate-journal (deleted)").first }

    private func files(of target: String) -> [File] {
        held.withLock { $0.map(\.file) }.filter {
            (try? BytePath("/proc/self/fd/\($0.descriptor)").readLink()) == Array(target.utf8)
        }
    }

    /// Environment and descriptors for the next process.
    func handOver() -> (environment: [String: String], files: [File]) {
        let held = held.withLock { $0 }
        var environment = ["NOTIFY_SOCKET": address]
        if !held.isEmpty {
            environment["LISTEN_FDS"] = "\(held.count)"
            environment["LISTEN_FDNAMES"] = held.map(\.name).joined(separator: ":")
        }
        return (environment, held.map(\.file))
    }
}

@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ServiceManagerTests {
    let scratch: ScratchDirectory
    let manager: FakeDescriptorStore
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("manager")
        manager = try FakeDescriptorStore(scratch)
        var random = SeededGenerator(seed: 13)
        (image, big) = try GateImage.random("image", chunks: 8, using: &random, in: scratch)
    }

    private func start(_ arguments: [String] = []) throws -> RunningGate {
        let (environment, files) = manager.handOver()
        return try RunningGate(scratch, arguments: arguments, environment: environment, descriptors: files)
    }

    @Test(arguments: ["a store", "a small store", "no store", "no manager"])
    func autoChoosesFanotifyOnlyWithADescriptorStore(_ setup: String) throws {
        let own = try ScratchDirectory("choice")
        let manager = try FakeDescriptorStore(own, hasStore: setup != "no store")
        var environment = setup == "no manager" ? [:] : manager.handOver().environment
        environment.merge(["CHUNKD_ENGINE": "auto", "CHUNKGATE_DESCRIPTOR_STORE": ""]) { $1 }
        if setup == "a small store" { environment["FDSTORE"] = "16" }
        let gate = try RunningGate(own, environment: environment)
        defer { gate.stop() }
        let counters = try gate.connect().counters()
        let expected: (way: GateProtocol.ReadWay, reason: EngineReason) =
            setup == "a store" ? (.events, .automatic) : (.deviceFiles, .noDescriptorStore)
        #expect(counters[.deviceFiles] == expected.way.rawValue && counters[.engineReason] == expected.reason.rawValue)
        #expect(Wait.until(.seconds(20)) { !manager.names.contains("probe") })
    }

    @Test(.engines("fanotify"))
    func aReadWhoseEventADeadWorkerTookWithItEnds() throws {
        var gate = try start()
        let info = try gate.connect().open(image)
        #expect(Wait.until(.seconds(20)) { manager.names.count == 11 }, "\(manager.names)")
        // The mount's proof stays in the journal for a moment after its answer. No worker can read an event under that
        // number meanwhile, but this process could.
        let journal = try AccessJournal(file: try #require(manager.journal))
        try #require(Wait.until(.seconds(20)) { (try? journal.pending()) == [] })
        gate.kill()
        let reader = try Readers(1, path: info.path + "/big", offset: 0, length: 4096)
        // This process has the groups as systemd has them. It reads the event, and records it nowhere.
        let groups = manager.groups
        var polls = groups.map { pollfd(fd: $0.descriptor, events: Int16(POLLIN), revents: 0) }
        try #require(poll(&polls, nfds_t(polls.count), 10_000) == 1)
        let asked = try #require(zip(groups, polls).first { $0.1.revents != 0 }?.0)
        var event = [UInt8](repeating: 0, count: 4096)
        try #require(read(asked.descriptor, &event, event.count) > 0)
        gate = try start()
        let client = try gate.connect()
        let end = Monotonic.now.adding(milliseconds: 20_000)
        try client.serve(image) { reader.finished == 1 || Monotonic.now > end }
        let expected = [Readers.Outcome.bytes(Array(big[..<4096]))]
        let outcome = try reader.wait()
        #expect(outcome == expected || outcome == [.failed(EIO)])
        let next = try Readers(1, path: info.path + "/big", offset: 0, length: 4096)
        try client.serve(image) { next.finished == 1 }
        #expect(try next.wait() == expected)
        #expect(try client.counters()[.staleDenied, default: 0] > 0, "\(gate.process.log)")
        gate.stop()
    }

    /// `held`: the descriptors through which reads come, groups or those of the device files.
    @Test(arguments: [("fanotify", 4), ("fuse", 2), ("loop", 2)])
    func supervisorAndWorkerKilledTogetherCostTimeAndNoBytes(_ engine: String, held: Int) throws {
        let options = ["--engine", engine]
        var gate = try start(options)
        let client = try gate.connect()
        let info = try client.open(image)
        let readers = try Readers(20, path: info.path + "/big", offset: 0, length: big.count)
        try client.fill(try client.miss(), image.chunk(0))
        _ = try client.miss()
        // Table, journal, listener and its place, the socket for containerd, 2 of the blob.
        #expect(Wait.until(.seconds(20)) { manager.names.count == held + 7 }, "\(manager.names)")
        for round in 1...2 {
            gate.kill()
            #expect(readers.finished == 0)
            // A new release that the options are not for, the second time.
            gate = try start(options + (round == 1 ? [] : ["--flag-of-another-release", "7"]))
            let next = try gate.connect()
            next.close()
            #expect(next.waitClosed())
        }
        let again = try gate.connect()
        try again.serve(image) { readers.finished == readers.count }
        #expect(try readers.wait().allSatisfy { $0 == .bytes(big) })
        #expect(try !again.open(image).tainted)
        #expect(try again.counters()[.integrityGaps] == 0)
        #expect(try again.counters()[.selfEvents] == 0)

        // Descriptors of removed blobs are dropped.
        #expect(try again.ask(.closeImage(manifest: image.digest)) == .reply(errno: 0, value: 0, message: ""))
        guard case .reply(0, _, _) = try again.ask(.removeImage(manifest: image.digest)) else {
            throw FixtureError("not removed")
        }
        #expect(Wait.until(.seconds(20)) { manager.names.count == held + 5 }, "\(manager.names)")
        gate.stop()
    }
}
