import CLinux
import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import TestSupport
import Testing

@testable import Gate

/// Reads that come through device files, for kernels without pre-content events. All other tests of the gate run with
/// this engine too: `CHUNKD_ENGINE=fuse scripts/run-tests --filter KernelTests`.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct EngineTests {
    let scratch: ScratchDirectory

    init() throws { scratch = try ScratchDirectory("engine") }

    private func gate(_ engine: String, _ arguments: [String] = []) throws -> RunningGate {
        try RunningGate(scratch, arguments: ["--engine", engine] + arguments)
    }

    private func image(chunks: Int) throws -> (image: GateImage, big: [UInt8]) {
        var random = SeededGenerator(seed: 41)
        return try GateImage.random("image", chunks: chunks, using: &random, in: scratch)
    }

    @Test(arguments: ["fuse", "loop", "tree"])
    func aLongReadThatFailsInPartGivesNoZeros(_ engine: String) throws {
        let (image, big) = try image(chunks: 128)
        let gate = try gate(engine, ["--read-ahead", "4096KiB"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        let lost = UInt32(image.index.count / 2)
        while readers.finished == 0 {
            guard let wanted = try? client.miss(seconds: 2) else { continue }
            if wanted.chunk == lost {
                try client.send(.fail(at: wanted, errno: UInt32(EIO)))
            } else {
                try client.fill(wanted, image.chunk(Int(wanted.chunk)))
            }
        }
        switch try readers.wait()[0] {
        case .failed(let code): #expect(code == EIO)
        case .bytes(let bytes):
            #expect(bytes.count < big.count)
            #expect(bytes == Array(big.prefix(bytes.count)))
        }
        // What failed once is read later.
        let again = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { again.finished == 1 }
        #expect(try again.wait() == [.bytes(big)])
    }

    @Test(arguments: ["fuse", "loop", "tree"])
    func whenAllIsKilledReadsFailAndTheNextGateServesThem(_ engine: String) throws {
        let (image, big) = try image(chunks: 32)
        let first = try gate(engine)
        defer { first.killAndUnmount() }
        let path = try first.connect().open(image).path
        let file = try File(path: path + "/big", flags: O_RDONLY)
        first.kill()
        #expect(throws: SystemError.self) { try file.bytes(at: 0, count: 4096) }
        let second = try gate(engine)
        defer { second.killAndUnmount() }
        let client = try second.connect()
        _ = try client.open(image)
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
        #expect(try client.counters()[.taintedImages] == 0)
        #expect(try client.counters()[.lostMounts] == (engine == "loop" ? 0 : 1))
        #expect(try client.counters()[.deviceFiles] == ["fuse": 1, "tree": 2, "loop": 3][engine])
        // A loop device got the new gate's file, so the old mount lives as well.
        if engine == "loop" { #expect(try file.bytes(at: 0, count: big.count) == big) }
    }

    /// Several gates share a kernel when nodes run in containers.
    @Test func theLoopDevicesOfAnotherGateHideNoReader() throws {
        let (image, _) = try image(chunks: 8)
        let other = try RunningGate(try ScratchDirectory("other"), arguments: ["--engine", "loop"])
        defer { other.killAndUnmount() }
        _ = try other.connect().open(image)
        let gate = try gate("fuse")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let readers = try Readers(1, path: try client.open(image).path + "/big", offset: 0, length: 4096)
        let wanted = try client.miss()
        guard case .blocked(let blocked) = try client.ask(.listBlocked) else { throw FixtureError("no list") }
        #expect(blocked.first?.pid == UInt32(getpid()))
        #expect(try client.counters()[.deviceFiles] == GateProtocol.ReadWay.deviceFiles.rawValue)
        try client.fill(wanted, image.chunk(Int(wanted.chunk)))
        try client.serve(image) { readers.finished == 1 }
    }

    /// A container sees the same files on every kernel.
    @Test func aTreeWithoutErofsIsTheOneThatErofsShows() throws {
        let tree = try scratch.makeDirectory("tree")
        try Command.run(
            "bash", "-ec",
            """
            cd \(tree); umask 0
            mkdir -p many empty deep/er; for n in {1..700}; do echo $n > many/file-$n; done
            ln -s ../many/file-1 deep/link; ln -s $(printf 'x%.0s' {1..3000}) deep/long; ln many/file-2 deep/er/hard
            mknod device c 5 1; mknod block b 259 70000; mkfifo pipe
            echo x > "$(printf 'n%.0s' {1..250})"; head -c 5000 /dev/urandom > odd; truncate -s 3M hole
            echo end >> hole; chown 70000:4000000 odd; chmod 4751 odd; touch -d '1969-12-31 23:00:01.5 UTC' pipe
            touch -d '2031-02-03 04:05:06.789 UTC' many
            python3 -c 'import os; os.setxattr("odd", "user.empty", b""); os.setxattr("odd", "user.some", b"7" * 900)'
            """)
        let image = try GateImage(tree: tree, in: scratch)
        let seen = try ["fanotify", "tree"].map { engine in
            let own = try ScratchDirectory(engine)
            let gate = try RunningGate(own, arguments: ["--engine", engine])
            defer { gate.killAndUnmount() }
            let client = try gate.connect()
            let path = try client.open(image).path
            let done = Monitor<String?>(nil)
            try Thread.start("look") {
                let text = try? Command(
                    "bash",
                    [
                        "-ec",
                        """
                        cd \(path); find . -printf '%P %i %y %m %U %G %s %b %n %T@ %l\\n' | sort
                        stat -c '%t %T' device block; ls -a deep; ls -U many; ls many/file-701 2>&1 || true
                        stat $(printf 'n%.0s' {1..256}) 2>&1 || true
                        find . -type f | sort | xargs sha256sum
                        """,
                    ]
                ).require()
                done.update { $0 = text ?? "failed" }
            }.detach()
            try client.serve(image) { done.withLock { $0 != nil } }
            let attributes = try Directory.attributes(of: Array((path + "/odd").utf8CString))
            return (text: done.withLock { $0 ?? "" }, attributes: attributes.map { [$0.name, $0.value] })
        }
        #expect(seen[0].text.count > 30_000 && seen[0].attributes.count == 2)
        let differences = zip(seen[0].text.split(separator: "\n"), seen[1].text.split(separator: "\n"))
            .filter { $0 != $1 }
        #expect(differences.prefix(3).map { "\($0)" } == [])
        #expect(seen[0].text == seen[1].text && seen[0].attributes == seen[1].attributes)
    }

    @Test func anotherEngineWaitsUntilNoImageIsInUse() throws {
        let (image, big) = try image(chunks: 32)
        let first = try gate("fanotify")
        defer { first.killAndUnmount() }
        let path = try first.connect().open(image).path
        let file = try File(path: path + "/big", flags: O_RDONLY)
        first.kill()
        let second = try gate("fuse")
        defer { second.killAndUnmount() }
        let client = try second.connect()
        // Without marks the old mount would read zeros.
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
        #expect(try file.bytes(at: 0, count: 4096) == Array(big.prefix(4096)))
        #expect(second.process.hasLogged("takes effect at the next start"))
    }

    @Test(arguments: ["fuse", "loop", "tree"])
    func aGateThatIsKilledWhileItUnmountsIsGone(_ engine: String) throws {
        let (image, _) = try image(chunks: 64)
        let gate = try gate(engine)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        // The reader is killed, and what was read ahead for it goes on waiting.
        let reader = try ProcessFixture(["cat", path + "/big"], logFile: scratch.appending("cat.log"))
        _ = try client.miss()
        kill(reader.pid, SIGKILL)
        _ = reader.wait(atMost: .seconds(5))
        try client.send(.closeImage(manifest: image.digest), number: 7)
        // The unmount has begun; nothing tells so.
        usleep(20_000)
        let worker = try gate.child()
        gate.kill()
        #expect(ProcessFixture.hasEnded(worker))
    }

    /// At once on loop devices, otherwise from its next mount on.
    @Test(arguments: ["loop", "fuse"])
    func aCompleteImageNeedsNoGate(_ engine: String) throws {
        let (image, big) = try image(chunks: 32)
        let gate = try gate(engine)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let path = try client.open(image).path
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        if engine == "fuse" {
            #expect(try Wait.until(.seconds(20)) { try client.counters()[.graduations] == 1 })
            try client.unmount(image)
            _ = try client.open(image)
        }
        let data = image.blobDirectory(gate.state) + "/data"
        #expect(try Wait.until(.seconds(20)) { try LoopDevice.all().contains { $0.backing == data } })
        gate.kill()
        try PageCache.drop()
        let after = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        #expect(try after.wait() == [.bytes(big)])
        // The next gate takes it as it is.
        let second = try self.gate(engine)
        defer { second.killAndUnmount() }
        #expect(try second.connect().open(image).path == path)
        #expect(!second.process.log.contains("mounted again"))
        second.stop()
        #expect(second.process.log.contains("stopped"))
    }

    @Test(arguments: ["fanotify", "fuse", "loop", "tree"])
    func aMountReadsRightWhenAnotherFileTakesTheNameOfItsBlob(_ engine: String) throws {
        let (image, big) = try image(chunks: 8)
        let gate = try gate(engine)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        let data = try File(path: image.blobDirectory(gate.state) + "/data", flags: O_WRONLY)
        try HostFaultTests.Loss.replaced.befall(image.blobDirectory(gate.state))
        for chunk in 0..<image.index.count {
            try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk))
        }
        func expectRight(_ comment: Comment) throws {
            let readers = try Readers(1, path: info.path + "/big", offset: 0, length: big.count)
            try client.serve(image) { readers.finished == 1 }
            #expect(try readers.wait() == [.bytes(big)], comment)
        }
        #expect(try Wait.until(.seconds(20)) { try client.counters()[.graduations] == 1 })
        try expectRight("once it is complete")
        try data.writeAll([~image.chunk(2)[9]], at: UInt64(2 * GateImage.chunkSize + 9))
        try data.dataSync()
        #expect(try client.verify(blob).bad == [2])
        try PageCache.drop()
        try expectRight("after damage was found")
    }

    @Test func aCompleteImageThatGetsNoLoopDevicesIsReadThroughTheGate() throws {
        let (image, big) = try image(chunks: 8)
        let program = scratch.appending("without-loop-devices")
        try File(path: program, flags: O_CREAT | O_WRONLY, mode: 0o755).writeAll(
            Array(
                """
                #!/bin/sh
                exec unshare --mount sh -c 'mount --bind /dev/null /dev/loop-control; exec "$@"' sh \
                    \(Programs.path("chunkgate")) "$@"
                """.utf8), at: 0)
        let gate = try RunningGate(scratch, program: program, arguments: ["--engine", "fuse"])
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let info = try client.open(image, mount: false)
        let blob = try #require(info.blobs.first?.handle)
        for chunk in 0..<image.index.count {
            try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk))
        }
        #expect(try Wait.until(.seconds(20)) { try client.counters()[.graduations] == 1 })
        // The mount is in a namespace of the gate's own.
        let path = "/proc/\(try gate.child())/root" + (try client.open(image).path)
        #expect(gate.process.hasLogged("no loop devices were available"))
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        #expect(try readers.wait() == [.bytes(big)])
        try client.unmount(image)
    }

    /// The kernel sends a read again (Linux 6.9), or the journal has it.
    @Test(arguments: [true, false])
    func aReadThatADeadProcessHadTakenIsAnswered(asksAgain: Bool) throws {
        let journal = try AccessJournal.create(capacity: 64)
        let first = try DeviceFiles(slots: RequestSlots(journal))
        var random = SeededGenerator(seed: 5)
        let bytes = random.bytes(8192)
        let data = try File.memory(name: "data", size: bytes.count)
        try data.writeAll(bytes, at: 0)
        first.serve("file", inode: 42, size: UInt64(bytes.count), data: data)
        let taken = Self.takeOne(from: first)
        let outcome = Monitor<[UInt8]?>(nil)
        try Thread.start("reader") {
            let found = try? File(path: first.path("file"), flags: O_RDONLY).bytes(at: 4096, count: 4096)
            outcome.update { $0 = found ?? [] }
        }.detach()
        let read = try #require(taken.wait(until: .now.adding(milliseconds: 20_000)) { $0 })
        #expect(read.parts[0].range == 4096..<8192 && read.since == nil)

        let successor = try AccessJournal(file: journal.file)
        let second = DeviceFiles(
            adopting: first.channel.requests, root: first.root, slots: RequestSlots(successor))
        second.serve("file", inode: 42, size: UInt64(bytes.count), data: data)
        var left = second.takeOver(try JournalLeftovers(successor, hasRequests: true), asksAgain: asksAgain)
        #expect(left.isEmpty == asksAgain)
        if asksAgain {
            let again = Self.takeOne(from: second)
            left = [try #require(again.wait(until: .now.adding(milliseconds: 20_000)) { $0 })]
        }
        #expect(left[0].parts[0].range == read.parts[0].range && left[0].since != nil)
        PendingAccess(left[0].number, of: second).allow()
        #expect(outcome.wait(until: .now.adding(milliseconds: 20_000)) { $0 } == Array(bytes[4096...]))
    }

    /// Before Linux 6.9 only its number, which is near a recorded one, can end it.
    @Test func aReadThatWasTakenAndNotRecordedFails() throws {
        let journal = try AccessJournal.create(capacity: 64)
        let files = try DeviceFiles(slots: RequestSlots(journal))
        files.serve("file", inode: 42, size: 8192, data: try File.memory(name: "data", size: 8192))
        let outcomes = Monitor<[Int32]>([])
        func read() throws {
            try Thread.start("reader") {
                var outcome: Int32 = 0
                do throws(SystemError) {
                    _ = try File(path: files.path("file"), flags: O_RDONLY).bytes(at: 0, count: 4096)
                } catch { outcome = error.errno }
                outcomes.update { $0.append(outcome) }
            }.detach()
        }
        for isRecorded in [true, false] {
            let taken = Self.takeOne(from: files)
            try read()
            let found = try #require(taken.wait(until: .now.adding(milliseconds: 20_000)) { $0 })
            if !isRecorded { journal.clear(found.number) }
        }
        let successor = try AccessJournal(file: journal.file)
        let next = DeviceFiles(adopting: files.channel.requests, root: files.root, slots: RequestSlots(successor))
        let left = next.takeOver(try JournalLeftovers(successor, hasRequests: true), asksAgain: false)
        #expect(left.count == 1)
        #expect(outcomes.wait(until: .now.adding(milliseconds: 20_000)) { $0.isEmpty ? nil : $0 } == [EIO])
        PendingAccess(left[0].number, of: next).deny(.io)
        #expect(outcomes.wait(until: .now.adding(milliseconds: 20_000)) { $0.count == 2 ? $0 : nil } == [EIO, EIO])
    }

    @Test func aTreeThatCannotBeTakenOverFailsItsReadersAndCanBeMountedAgain() throws {
        let (image, big) = try image(chunks: 8)
        let gate = try gate("tree")
        defer { gate.killAndUnmount() }
        let path = try gate.connect().open(image).path
        let bootstrap = "\(gate.state)/gate/images/\(image.digest.hex)/bootstrap.erofs"
        try File(path: bootstrap, flags: O_WRONLY).writeAll([0xFF], at: UInt64(image.bootstrap.count - 1))
        let worker = try gate.child()
        kill(worker, SIGKILL)
        #expect(Wait.until(.seconds(20)) { (try? gate.child()).map { $0 != worker } ?? false })
        // It ends, with an error.
        #expect(throws: SystemError.self) { try File(path: path + "/big", flags: O_RDONLY).bytes(at: 0, count: 4096) }
        let client = try gate.connect()
        #expect(try client.open(image).path == path)
        let readers = try Readers(1, path: path + "/big", offset: 0, length: big.count)
        try client.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(big)])
        try client.unmount(image)
        guard case .reply(0, _, _) = try client.ask(.removeImage(manifest: image.digest)) else {
            throw FixtureError("the image was not removed")
        }
    }

    @Test func aPathThatADeadProcessWasAskedForIsFound() throws {
        let (image, _) = try image(chunks: 2)
        let journal = try AccessJournal.create(capacity: 64)
        let (requests, mount) = try ImageTree.make(source: "test")
        let tree = try BootstrapTree(image.bootstrap, devices: [UInt64(image.blob.count)])
        func serve(_ journal: AccessJournal) -> ImageTree {
            let served = ImageTree(FuseChannel(requests, number: 3, slots: RequestSlots(journal)))
            served[0] = TreeContent(image: image.digest, mountPath: "", tree: tree)
            return served
        }
        let outcome = Monitor<UInt64?>(nil)
        try Thread.start("stat") {
            let size = try? File(path: "/proc/self/fd/\(mount.descriptor)/big", flags: CLINUX_O_PATH).size()
            outcome.update { $0 = size ?? 0 }
        }.detach()
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
        defer { buffer.deallocate() }
        let first = serve(journal)
        #expect(try first.next(into: buffer) == nil)
        let request = try #require(try first.channel.next(into: buffer))
        _ = try first.channel.hold(request, 0..<0, thread: 0)

        let successor = try AccessJournal(file: journal.file)
        let second = serve(successor)
        let left = second.takeOver(try JournalLeftovers(successor, hasRequests: true), asksAgain: false)
        #expect(left.isEmpty)
        try Thread.start("answers") {
            let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
            defer { buffer.deallocate() }
            while (try? second.next(into: buffer)) != nil || !second.channel.hasEnded {}
        }.detach()
        let size = outcome.wait(until: .now.adding(milliseconds: 20_000)) { $0 }
        #expect(size == UInt64(image.blob.count))
    }

    @Test func aHiddenLayerIsCachedWhileItsFileIsOpen() throws {
        let (image, _) = try image(chunks: 2)
        let (requests, mount) = try ImageTree.make(source: "test")
        let slots = RequestSlots(try AccessJournal.create(capacity: 64))
        let served = ImageTree(FuseChannel(requests, number: 3, slots: slots))
        let tree = try BootstrapTree(image.bootstrap, devices: [UInt64(image.blob.count)])
        let layer = TreeContent(image: image.digest, mountPath: "", tree: tree, slot: 7)
        served[7] = layer
        try Thread.start("answers") {
            let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
            defer { buffer.deallocate() }
            while (try? served.next(into: buffer)) != nil || !served.channel.hasEnded {}
        }.detach()
        defer { withExtendedLifetime(mount) {} }
        let path = "/proc/self/fd/\(mount.descriptor)/\(image.digest.hex)"
        func isCachedAfterHiding() -> Bool {
            for isHidden in [false, true] {
                served[7]?.isHidden = isHidden
                #expect(Directory.exists(path) != isHidden)
            }
            return served.channel.isCached(node: layer.node(tree.root))
        }
        let file = try File(naming: path + "/big")
        #expect(isCachedAfterHiding())
        // This closes the file.
        try retrying("dup2") { dup2(requests.descriptor, file.descriptor) }
        #expect(!isCachedAfterHiding())
    }

    /// Answers requests on a thread until there is a read, and leaves that one.
    private static func takeOne(from files: DeviceFiles) -> Monitor<FuseRead?> {
        let taken = Monitor<FuseRead?>(nil)
        try? Thread.start("requests") {
            let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: FuseChannel.bufferSize, alignment: 16)
            defer { buffer.deallocate() }
            for _ in 0..<100 {
                guard let read = try? files.next(into: buffer) else { continue }
                return taken.update { $0 = read }
            }
        }.detach()
        return taken
    }
}
