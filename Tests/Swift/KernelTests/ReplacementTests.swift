import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

private let pageSize = 4096

/// A working process that is replaced (SIGHUP) under load fails no read.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ReplacementTests {
    private static let chunks = 128
    let scratch: ScratchDirectory
    let image: GateImage
    let big: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("replacement")
        var random = SeededGenerator(seed: 13)
        (image, big) = try GateImage.random("image", chunks: Self.chunks, using: &random, in: scratch)
    }

    /// Threads that read random pages over and over, each time from the gate and not from the page cache: half of them with
    /// pread(2), half through a mapping that asks for single pages.
    private final class Load: Sendable {
        struct Result {
            var reads = 0
            /// Errnos of failed reads, and 0 for wrong bytes.
            var failures: [Int32] = []
            var ended = 0
        }
        private let result = Monitor(Result())
        private let isOver = Monitor(false)
        private let threads: Int

        init(_ threads: Int, path: String, expected: [UInt8], pages: Int) throws {
            self.threads = threads
            for number in 0..<threads {
                let file = try File(path: path, flags: O_RDONLY)
                try Thread.start("load-\(number)") { [self] in
                    run(file, isMapped: number % 2 == 0, expected, pages, seed: UInt64(number))
                }
            }
        }

        private func run(_ file: File, isMapped: Bool, _ expected: [UInt8], _ pages: Int, seed: UInt64) {
            var random = SeededGenerator(seed: seed)
            posix_fadvise(file.descriptor, 0, 0, POSIX_FADV_RANDOM)
            let map = mmap(nil, expected.count, PROT_READ, MAP_SHARED, file.descriptor, 0)
            defer { munmap(map, expected.count) }
            madvise(map, expected.count, MADV_RANDOM)
            var buffer = [UInt8](repeating: 0, count: pageSize)
            guard let map, let copy = try? File.memory(name: "copy") else { return }
            while !isOver.withLock({ $0 }) {
                let offset = Int.random(in: 0..<pages, using: &random) * pageSize
                var count: Int
                if isMapped {
                    // The kernel reads the page for us, so that SIGBUS is an errno.
                    count = pwrite(copy.descriptor, map + offset, pageSize, 0)
                    if count == pageSize { count = pread(copy.descriptor, &buffer, pageSize, 0) }
                    madvise(map + offset, pageSize, MADV_DONTNEED)
                } else {
                    count = pread(file.descriptor, &buffer, pageSize, off_t(offset))
                }
                let code = errno
                let isRight =
                    count == pageSize && memcmp(buffer, Array(expected[offset..<offset + pageSize]), pageSize) == 0
                posix_fadvise(file.descriptor, off_t(offset), off_t(pageSize), POSIX_FADV_DONTNEED)
                result.withLock {
                    $0.reads += 1
                    if !isRight { $0.failures.append(count < 0 ? code : 0) }
                }
            }
            result.update { $0.ended += 1 }
        }

        var reads: Int { result.withLock { $0.reads } }

        func stop() throws -> Result {
            isOver.update { $0 = true }
            let result = result.wait(until: .now.adding(milliseconds: 20_000)) { $0.ended == threads ? $0 : nil }
            guard let result else { throw FixtureError("readers are still blocked") }
            return result
        }
    }

    @Test func replacementsOneAfterTheOtherFailNoRead() throws {
        let gate = try RunningGate(scratch)
        var client = try gate.connect()
        let info = try client.open(image)
        let blob = try #require(info.blobs.first?.handle)
        // All but the last: a complete blob raises no events.
        for chunk in 0..<Self.chunks - 1 {
            try client.fill(.init(blob: blob, chunk: UInt32(chunk)), image.chunk(chunk))
        }
        let pages = (Self.chunks - 2) * GateImage.chunkSize / pageSize
        let load = try Load(64, path: info.path + "/big", expected: big, pages: pages)
        for _ in 0..<10 {
            let (before, worker) = (load.reads, try gate.child())
            #expect(Wait.until(.seconds(20)) { load.reads > before + 500 })
            kill(gate.process.pid, SIGHUP)
            #expect(client.waitClosed())
            client = try gate.connect()
            #expect(try gate.child() != worker)
            // A read that was denied once may succeed all the same, since Linux asks twice.
            #expect(try client.counters()[.staleDenied] == 0)
        }
        let result = try load.stop()
        #expect(result.failures.isEmpty, "of \(result.reads) reads")
    }

    @Test(.engines("fanotify")) func aReplacementWaitsForAnEventThatIsNotRecordedYet() throws {
        let (library, hold) = (scratch.appending("hold-event.so"), scratch.appending("hold"))
        try Command.run("cc", "-shared", "-fPIC", "-o", library, Checkout.path("Tests/Chaos/hold-event.c"))
        let gate = try RunningGate(
            scratch, program: Programs.buildDirectory + "/dynamicgate", arguments: ["--shards", "1"],
            environment: ["LD_PRELOAD": library, "HOLD_EVENT": hold])
        defer { gate.killAndUnmount() }
        var client = try gate.connect()
        let info = try client.open(image)
        // A successor that does not know the event's file would wait for this image's chunks too.
        var random = SeededGenerator(seed: 37)
        _ = try client.open(GateImage.random("other", chunks: 2, using: &random, in: scratch).image)
        _ = try File(path: hold, flags: O_CREAT | O_WRONLY, mode: 0o644)
        let reader = try Readers(1, path: info.path + "/big", offset: 0, length: pageSize)
        try #require(Wait.until(.seconds(20)) { access(hold, F_OK) != 0 })

        kill(gate.process.pid, SIGHUP)
        #expect(client.waitClosed())
        client = try gate.connect()
        let blob = try #require(client.open(image).blobs.first).handle
        try client.serve({ $0 == blob ? image : nil }, until: { reader.finished == 1 })
        #expect(try reader.wait() == [.bytes(Array(big[..<pageSize]))])
        #expect(try client.counters()[.staleDenied] == 0)
    }
}
