import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// How chunkgate is started, and where its files lie: whatever the host has made of it, readers get their bytes and images can
/// be removed.
@Suite(
    .serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"), .timeLimit(.minutes(2)))
struct SurroundingsTests {
    let scratch: ScratchDirectory
    let image: GateImage

    init() throws {
        scratch = try ScratchDirectory("surroundings")
        let tree = try scratch.makeDirectory("tree")
        for (number, name) in ["a", "b"].enumerated() {
            try Directory.replaceFile(tree + "/" + name, [UInt8](repeating: UInt8(number + 1), count: 100_000))
        }
        _ = try scratch.makeDirectory("tree/data")
        image = try GateImage(tree: tree, in: scratch)
    }

    /// Mounts the image; its path.
    private func open(_ gate: RunningGate) throws -> String {
        let client = try gate.connect()
        defer { client.close() }
        return try client.open(image).path
    }

    /// Reads a file whose chunks are brought.
    private func expectRead(_ name: String, _ path: String, _ gate: RunningGate) throws {
        let byte: UInt8 = name == "a" ? 1 : 2
        let reader = try Readers(1, path: path + "/" + name, offset: 0, length: 100_000)
        let client = try gate.connect()
        try client.serve(image) { reader.finished == 1 }
        #expect(try reader.wait() == [.bytes([UInt8](repeating: byte, count: 100_000))], "\(gate.process.log)")
        client.close()
    }

    /// chunkgate as a shell script starts it that does something first.
    private func gate(after preparation: String, _ redirections: String = "") throws -> RunningGate {
        let script = scratch.appending("start")
        let text = "#!/bin/sh\n\(preparation)\nexec \(Programs.path("chunkgate")) \"$@\" \(redirections)\n"
        try Directory.replaceFile(script, Array(text.utf8), mode: 0o755)
        return try RunningGate(scratch, program: script)
    }

    @Test func noMessageIsWrittenIntoAFileWhenTheStandardStreamsAreClosed() throws {
        let gate = try gate(after: "", "<&- >&- 2>&-")
        defer { gate.killAndUnmount() }
        let path = try open(gate)
        for pid in [gate.process.pid, try gate.child()] {
            for number in 0...2 {
                let target = String(decoding: try BytePath("/proc/\(pid)/fd/\(number)").readLink(), as: UTF8.self)
                #expect(target == "/dev/null", "descriptor \(number)")
            }
        }
        try expectRead("a", path, gate)
    }

    @Test func aWorkerIsReplacedAlthoughSIGCHLDWasIgnored() throws {
        let gate = try gate(after: "trap '' CHLD")
        defer { gate.killAndUnmount() }
        let path = try open(gate)
        let worker = try gate.child()
        kill(worker, SIGKILL)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } == true }, "\(gate.process.log)")
        try expectRead("a", path, gate)
    }

    @Test(arguments: [SIGSTOP, SIGTSTP]) func aWorkerThatSomebodyStopsGoesOn(_ signal: Int32) throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let path = try open(gate)
        kill(try gate.child(), signal)
        try expectRead("a", path, gate)
    }

    /// A directory on a mount that is shared, as all are on a host with systemd.
    private func shared() throws -> String {
        let path = try scratch.makeDirectory("shared")
        try Command.run("mount", "--bind", path, path)
        try Command.run("mount", "--make-shared", path)
        return path
    }

    @Test func whatIsMountedInOneMountOfAnImageIsInNoOther() throws {
        let host = try shared()
        defer { _ = try? Command.run("umount", "-R", "-l", host) }
        let gate = try RunningGate(scratch, state: host + "/state")
        defer { gate.killAndUnmount() }
        let path = try open(gate)
        let (first, second) = (host + "/first", host + "/second")
        for target in [first, second] {
            try Directory.create(target, mode: 0o755)
            try Mount.bind(path, onto: target, isConfined: true)
        }
        let secret = try scratch.makeDirectory("secret")
        try Directory.replaceFile(secret + "/file", [1])
        try Command.run("mount", "--bind", secret, first + "/data")
        #expect(Directory.exists(first + "/data/file"))
        #expect(!Directory.exists(second + "/data/file") && !Directory.exists(path + "/data/file"))
        try Command.run("umount", "-R", first)
        try Command.run("umount", second)
    }

    @Test func anImageIsRemovedAlthoughTheStateDirectoryIsMountedInTwoPlaces() throws {
        let host = try shared()
        defer { _ = try? Command.run("umount", "-R", "-l", host) }
        let (data, state) = (host + "/data", host + "/state")
        for path in [data, state] { try Directory.create(path, mode: 0o755) }
        try Command.run("mount", "--bind", data, state)
        let gate = try RunningGate(scratch, state: state)
        defer { gate.killAndUnmount() }
        try expectRead("b", try open(gate), gate)
        try remove(gate)
    }

    @Test func aMountThatHasTheNumberOfAnEarlierUserKeepsNoImage() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let place = try scratch.makeDirectory("place")
        defer { _ = try? Command.run("sh", "-c", "while umount $0; do :; done", place) }
        func number() throws -> Int { try #require(try MountEntry.all().last { $0.mountPoint == place }).id }
        try Mount.bind(try open(gate), onto: place, isConfined: true)
        let user = try number()
        let client = try gate.connect()
        guard case .reply(UInt32(EBUSY), _, _) = try client.ask(.closeImage(manifest: image.digest)) else {
            throw FixtureError("an image in use was unmounted")
        }
        client.close()
        try Mount.unmount(place)
        // The kernel gives out the lowest number that is free.
        for _ in 0..<200 {
            try Command.run("mount", "-t", "tmpfs", "other", place)
            if try number() >= user { break }
        }
        try remove(gate)
    }

    @Test(arguments: ["link", "link/.", "real//", "link/new"]) func aStateDirectoryMayBeWrittenInAnyWay(_ name: String)
        throws
    {
        _ = try scratch.makeDirectory("real")
        try retrying("symlink") { symlink("real", scratch.appending("link")) }
        let gate = try RunningGate(scratch, state: scratch.appending(name))
        defer { gate.killAndUnmount() }
        let path = try open(gate)
        #expect(try open(gate) == path)
        #expect(try MountEntry.all().count { $0.mountPoint == path } == 1, "mounted twice")
        try expectRead("a", path, gate)
        try remove(gate)
    }

    /// The data disk was kept, and chunkd's user has another number on the new machine.
    @Test func chunkdKeepsItsFilesWhenItsUserHasAnotherNumber() throws {
        let file = scratch.appending("state/agent/content/file")
        for user in [54321, 54322] {
            let gate = try RunningGate(scratch, arguments: ["--agent-user", "\(user):\(user)"])
            defer { gate.killAndUnmount() }
            try gate.connect().close()
            #expect(try Directory.owner(scratch.appending("state/agent")).uid == UInt32(user))
            guard user == 54321 else {
                let found = try Command("stat", ["-c", "%u %u", file, scratch.appending("state/agent/content")])
                    .require()
                #expect(found == "54322 54322\n54322 54322\n")
                return
            }
            try Command.run("sh", "-c", "mkdir ${0%/*}; echo x >$0; chown -R 54321 ${0%/*}", file)
        }
    }

    private func remove(_ gate: RunningGate) throws {
        let client = try gate.connect()
        for request: GateProtocol.Request in [
            .closeImage(manifest: image.digest), .removeImage(manifest: image.digest),
        ] {
            let answer = try client.ask(request)
            guard case .reply(let errno, _, let message) = answer else { throw FixtureError("\(answer)") }
            #expect(errno == 0, "\(message)")
        }
    }
}
