import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Mishaps of everyday operation: files that were deleted, mounts that disappear under their readers, readers that are
/// killed, logs that are not read.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct HostFaultTests {
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]
    private let done = GateProtocol.Event.reply(errno: 0, value: 0, message: "")

    init() throws {
        scratch = try ScratchDirectory("mishap")
        var random = SeededGenerator(seed: 31)
        (image, big) = try GateImage.random("image", chunks: 12, using: &random, in: scratch)
    }

    /// Requires that all of the image is read right.
    private func expectRight(
        _ client: GateClient, _ path: String, location: SourceLocation = #_sourceLocation
    ) throws {
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)], sourceLocation: location)
    }

    // MARK: Files

    enum Loss: CaseIterable, Sendable {
        case deleted, directoryDeleted, replaced, linked

        /// Does it to a blob's data file.
        func befall(_ directory: String) throws {
            let data = directory + "/data"
            let size = try BytePath(data).status().st_size
            switch self {
            case .deleted: try retrying("unlink", data) { unlink(data) }
            case .directoryDeleted: try Command.run("rm", "-r", directory)
            case .replaced:
                try File(path: data + ".new", flags: O_CREAT | O_WRONLY).truncate(to: UInt64(size))
                try Directory.rename(data + ".new", to: data)
            case .linked:
                try Directory.rename(data, to: directory + "/elsewhere")
                try retrying("symlink", data) { symlink("elsewhere", data) }
            }
        }
    }

    @Test(arguments: Loss.allCases, [false, true])
    func anImageWhoseFileWasTakenAwayIsNeverReadWrongAndIsPulledAgain(_ loss: Loss, isComplete: Bool) throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        for isReplaced in [false, true] {
            let info = try client.open(image)
            let blob = try #require(info.blobs.first?.handle)
            let chunks = isComplete ? image.index.count : 3
            for chunk in 0..<chunks { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
            let isRecorded = try Wait.until(.seconds(20)) { try !isComplete || image.durable(gate.state).isComplete }
            #expect(isRecorded)
            try client.unmount(image)
            try loss.befall(image.blobDirectory(gate.state))
            if isReplaced {
                client.close()
                let worker = try gate.child()
                kill(gate.process.pid, SIGHUP)
                #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
                client = try gate.connect()
            }
            // The first request may find out only, and say so. chunkd asks again.
            let path = try (try? client.open(image).path) ?? client.open(image).path
            try expectRight(client, path)
            try client.unmount(image)
            #expect(try client.ask(.removeImage(manifest: image.digest)) != done, "it has freed nothing")
        }
        #expect(try storedEntries(gate.state + "/gate/blobs").isEmpty)
        #expect(try client.counters()[.selfEvents] == 0)
    }

    @Test func aPeerThatIsServedReadsOnWhileTheImageIsRemoved() throws {
        let gate = try RunningGate(scratch)
        let client = try gate.connect()
        let info = try client.open(image, mount: false)
        let blob = try #require(info.blobs.first?.handle)
        for chunk in 0..<3 { try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk)) }
        let served = try client.blobFile(blob)
        #expect(try client.ask(.removeImage(manifest: image.digest)) != done)
        #expect(try served.bytes(at: 0, count: GateImage.chunkSize) == image.chunk(0))
        // Pulled again it is another file.
        try expectRight(client, try client.open(image).path)
        #expect(try served.bytes(at: UInt64(GateImage.chunkSize), count: GateImage.chunkSize) == image.chunk(1))
    }

    // MARK: Readers

    @Test func readersThatWaitWhenTheirMountGoesGetTheirBytes() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        let readers = try Readers(8, path: path + "/big", offset: 0, length: big.count)
        _ = try client.miss()
        #expect(throws: SystemError.self) { try Mount.unmount(path) }
        try Mount.unmount(path, lazily: true)
        // Chunks that were requested already come as well: a new chunkd is told all chunks that readers wait for.
        client.close()
        #expect(client.waitClosed())
        let next = try gate.connect()
        #expect(readers.finished == 0)
        try next.serve(image) { readers.finished == 8 }
        #expect(try readers.wait().allSatisfy { $0 == .bytes(big) })
        try expectRight(next, try next.open(image).path)
    }

    @Test func aReaderThatIsKilledEndsAtOnceAndHoldsUpNobody() throws {
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        let reader = try ProcessFixture(["cat", path + "/big"], logFile: scratch.appending("cat"))
        let wanted = try client.miss()
        reader.signal(SIGKILL)
        #expect(reader.wait(atMost: .seconds(20)) == 128 + SIGKILL, "it waits on")
        try client.fill(wanted, image.chunk(Int(wanted.chunk)))
        try expectRight(client, path)
        #expect(try client.counters()[.blockedReaders] == 0)
    }

    // MARK: The log

    enum Sink: CaseIterable, Sendable {
        /// A pipe that is full, and that no process reads.
        case stuck
        case full
    }

    @Test(arguments: Sink.allCases)
    func aLogThatCannotBeWrittenStopsNothing(_ sink: Sink) throws {
        let (pipe, program) = (scratch.appending("pipe"), scratch.appending("program"))
        try retrying("mkfifo", pipe) { mkfifo(pipe, 0o600) }
        let end = try File(path: pipe, flags: O_RDWR | O_NONBLOCK)
        let bytes = [UInt8](repeating: 10, count: 4096)
        while write(end.descriptor, bytes, bytes.count) > 0 {}
        // A pipe loses its content when its last end is closed.
        defer { withExtendedLifetime(end) {} }
        let target = sink == .stuck ? "<>" + pipe : ">/dev/full"
        try File(path: program, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(
            Array("#!/bin/sh\nexec \(Programs.path("chunkgate")) \"$@\" 2\(target)\n".utf8), at: 0)
        let gate = try RunningGate(scratch, program: program)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        // Each is a line of the log, more than it keeps.
        for _ in 0..<1500 { #expect(try client.fill(.init(blob: blob, chunk: 0), [1, 2, 3]) == .mismatch) }
        try expectRight(client, info.path)
        let worker = try gate.child()
        kill(gate.process.pid, SIGHUP)
        #expect(client.waitClosed())
        let next = try gate.connect()
        #expect(try gate.child() != worker)
        try CachedPages.drop(beneath: gate.state)
        try expectRight(next, info.path)
        try next.unmount(image)
        next.close()
        kill(gate.process.pid, SIGTERM)
        #expect(gate.process.wait(atMost: .seconds(20)) == 0)
    }
}
