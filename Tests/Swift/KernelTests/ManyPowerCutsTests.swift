import ChunkCore
import FoundationEssentials
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Power cuts at many points of one run, in which images are read, evicted and pulled again without a pause. `Tests/Chaos/power-cuts`
/// has this suite make hundreds of them.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct ManyPowerCutsTests {
    /// One image and what happens to it.
    private struct Item: Sendable {
        let image: GateImage
        let big: [UInt8]
        /// Parts of the recording during which all of it was here and recorded as such: a power cut there must not lose it.
        let safe = Monitor<[Range<UInt64>]>([])
    }

    /// Power cuts, and those after which something was not as it must be.
    private struct Tally {
        var cuts = 0
        var (wrong, zeros, lost) = (0, 0, 0)
    }

    private static let images = 4
    private static let runMilliseconds = 4000
    /// Cuts of one run; more of them take more runs.
    private static let cutsPerRun = 100

    private let scratch: ScratchDirectory
    /// In memory: nothing here has to survive this machine.
    private let memory: ScratchDirectory
    private let seed: UInt64
    private let cuts: Int

    init() throws {
        scratch = try ScratchDirectory("cuts")
        memory = try ScratchDirectory("cuts-memory")
        try Command.run("mount", "-t", "tmpfs", "tmpfs", memory.path)
        let environment = ProcessInfo.processInfo.environment
        seed = SeededGenerator.seedOfThisRun(environment: environment)
        cuts = environment["CHUNKD_POWER_CUTS"].flatMap { Int($0) } ?? 8
    }

    @Test(arguments: LoopFileSystem.Kind.allCases)
    func imagesThatAreReadEvictedAndPulledAgainSurvivePowerCuts(_ kind: LoopFileSystem.Kind) throws {
        print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
        var random = SeededGenerator(seed: seed)
        var tally = Tally()
        while tally.cuts < cuts {
            try cutRun(kind, min(Self.cutsPerRun, cuts - tally.cuts), &tally, using: &random)
        }
        print(
            "power cuts on \(kind): \(tally.cuts), wrong bytes after \(tally.wrong), zeros after \(tally.zeros),",
            "lost images after \(tally.lost)")
        #expect(tally.wrong == 0 && tally.zeros == 0 && tally.lost == 0)
    }

    /// Lets images live for a while, and looks at the disk as power cuts in that time would have left it.
    private func cutRun(
        _ kind: LoopFileSystem.Kind, _ cuts: Int, _ tally: inout Tally, using random: inout SeededGenerator
    ) throws {
        let work = try ScratchDirectory("run", in: memory.path)
        let items = try (0..<Self.images).map { number in
            let chunks = Int.random(in: 2...16, using: &random)
            let (image, big) = try GateImage.random("\(number)", chunks: chunks, using: &random, in: work)
            return Item(image: image, big: big)
        }
        // Large enough for the space that a file system of its kind keeps for itself.
        let disk = try FaultyDisk(kind, size: 128 << 20, isRecording: true, in: memory.path)
        defer { disk.remove() }
        try live(items, on: disk, seed: random.next())
        let recording = try disk.endRecording()
        let points = (0..<cuts).map { _ in Int.random(in: 1...recording.count, using: &random) }.sorted()
        for point in points {
            let state = try work.makeDirectory("cut")
            let file = work.appending("disk")
            try recording.cutPower(after: point, into: file, using: &random)
            // An fsync on btrfs updates only the first superblock. A repair from the second one undoes the fsyncs
            // since the last commit.
            let keepsSyncs = try !Self.mount(file, on: state, kind) || kind != .btrfs
            let time = recording.bytes(after: point)
            try check(items, completeDuring: (keepsSyncs ? time : recording.committedByBtrfs)...time, state, &tally)
            guard Wait.until(.seconds(20), { umount2(state, 0) == 0 }) else { throw FixtureError("\(state) is in use") }
            rmdir(state)
            unlink(file)
        }
    }

    /// Mounts what a cut has left; mended first where a superblock was torn, as before a boot. Returns whether it
    /// needed that repair.
    private static func mount(_ file: String, on directory: String, _ kind: LoopFileSystem.Kind) throws -> Bool {
        let mount = Command("mount", ["-o", "loop", file, directory])
        if try mount.run().status == 0 { return false }
        switch kind {
        case .ext4: _ = try Command("e2fsck", ["-f", "-y", file]).run()
        case .btrfs: _ = try Command("btrfs", ["rescue", "super-recover", "-y", file]).run()
        case .xfs: break
        }
        try mount.require()
        return true
    }

    // MARK: Before the cut

    private func live(_ items: [Item], on disk: FaultyDisk, seed: UInt64) throws {
        let gate = try RunningGate(scratch, state: disk.path + "/state")
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        let blobs = Monitor<[UInt32: GateImage]>([:])
        let ended = Monitor<[String]>([])
        let end = Monotonic.now.adding(milliseconds: Self.runMilliseconds)
        for (number, item) in items.enumerated() {
            try Thread.start("life-\(number)") {
                var random = SeededGenerator(seed: seed &+ UInt64(number))
                var failure = ""
                do {
                    while Monotonic.now < end { try Self.live(item, client, blobs, on: disk, using: &random) }
                } catch { failure = "\(error)" }
                ended.update { $0.append(failure) }
            }.detach()
        }
        try client.serve(
            { number in blobs.withLock { $0[number] } }, until: { ended.withLock { $0.count } == items.count })
        let failures = ended.withLock { $0.filter { !$0.isEmpty } }
        guard failures.isEmpty else { throw FixtureError("before any power cut: \(failures)") }
        #expect(try client.counters()[.selfEvents] == 0)
    }

    /// Pulls an image, reads parts of it and removes it, or leaves it for the next round.
    private static func live(
        _ item: Item, _ client: GateClient, _ blobs: Monitor<[UInt32: GateImage]>, on disk: FaultyDisk,
        using random: inout SeededGenerator
    ) throws {
        let info = try client.open(item.image)
        guard let blob = info.blobs.first?.handle else { throw FixtureError("an image without a blob") }
        blobs.withLock { $0[blob] = item.image }
        for _ in 0..<Int.random(in: 1...3, using: &random) {
            let chunks = item.big.count / GateImage.chunkSize
            let first = Bool.random(using: &random) ? 0 : Int.random(in: 0..<chunks, using: &random)
            let last = Bool.random(using: &random) ? chunks : Int.random(in: first + 1...chunks, using: &random)
            let part = first * GateImage.chunkSize..<last * GateImage.chunkSize
            let readers = try Readers(2, path: info.path + "/big", offset: UInt64(part.lowerBound), length: part.count)
            let isRight = try readers.wait().allSatisfy { outcome in
                guard case .bytes(let found) = outcome, found.count == part.count else { return false }
                return memcmp(found, Array(item.big[part]), part.count) == 0
            }
            guard isRight else { throw FixtureError("a read went wrong") }
        }
        // Complete means recorded on disk.
        if try client.open(item.image, mount: false).blobs.first?.fullyCached == true {
            let now = try disk.recordedBytes()
            item.safe.withLock { if $0.last?.upperBound != .max { $0.append(now..<UInt64.max) } }
        }
        guard Bool.random(using: &random) else { return }
        let now = try disk.recordedBytes()
        item.safe.withLock {
            if let last = $0.last, last.upperBound == .max { $0[$0.count - 1] = last.lowerBound..<now }
        }
        try client.unmount(item.image)
        guard case .reply(0, _, _) = try client.ask(.removeImage(manifest: item.image.digest)) else {
            throw FixtureError("an unused image is not removed")
        }
    }

    // MARK: After the cut

    /// Starts a gate on what is left, reads everything, and compares it with the source. The images that were
    /// complete during all of `period` must still be complete.
    private func check(
        _ items: [Item], completeDuring period: ClosedRange<UInt64>, _ disk: String, _ tally: inout Tally
    ) throws {
        let state = disk + "/state"
        let durable = try items.map { try $0.image.durable(state) }
        let gate = try RunningGate(scratch, state: state)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        var (isWrong, hasZeros, isLost) = (false, false, false)
        var absent = 0
        for (item, map) in zip(items, durable) {
            let time = period.upperBound
            let safe = item.safe.withLock { $0.first { $0.contains(time) } }
            if !map.isComplete, let safe, safe.contains(period.lowerBound) {
                print(
                    "at \(time), an image that was complete in \(safe) has \(map.residentCount) of \(map.chunkCount) chunks"
                )
                isLost = true
            }
            absent += map.chunkCount - map.residentCount
            let path = try client.open(item.image).path
            let readers = try Readers(1, path: path + "/big", offset: 0, length: item.big.count)
            try client.serve(item.image) { readers.finished == 1 }
            guard case .bytes(let found) = try readers.wait()[0] else {
                throw FixtureError("a read failed after a power cut")
            }
            // Byte by byte a debug build would take longer than all the rest.
            if memcmp(found, item.big, item.big.count) == 0 { continue }
            for start in stride(from: 0, to: item.big.count, by: 4096)
            where found[start..<start + 4096] != item.big[start..<start + 4096] {
                if found[start..<start + 4096].allSatisfy({ $0 == 0 }) { hasZeros = true } else { isWrong = true }
            }
        }
        // Chunks that the map calls resident were not fetched again.
        let counters = try client.counters()
        if counters[.fills] != UInt64(absent) {
            print("the maps lacked \(absent) chunks, and \(counters[.fills] ?? 0) were fetched")
            isLost = true
        }
        #expect(counters[.selfEvents] == 0 && counters[.integrityGaps] == 0)
        tally.cuts += 1
        tally.wrong += isWrong ? 1 : 0
        tally.zeros += hasZeros ? 1 : 0
        tally.lost += isLost ? 1 : 0
    }
}
