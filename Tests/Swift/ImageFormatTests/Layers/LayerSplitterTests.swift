import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import TestSupport
import Testing

@Suite("Headers and device are the archive, whoever wrote it")
struct LayerSplitterTests {
    private let scratch: ScratchDirectory

    init() throws { scratch = try ScratchDirectory("layer") }

    /// Runs a script in the scratch directory and returns the file `archive` that it made.
    private func archive(by script: String, _ arguments: String...) throws -> [UInt8] {
        let words = ["-euc", "cd \"$1\"\n" + script, "sh", scratch.path] + arguments
        try Command("sh", words).require()
        return try contents("archive")
    }

    private func contents(_ name: String) throws -> [UInt8] {
        try File(path: scratch.appending(name), flags: O_RDONLY).contents(limit: 1 << 28)
    }

    private static let tree = """
        mkdir -p tree/directory/empty
        : >tree/none
        printf 6bytes >tree/small
        for size in 511 512 513 4095 4096 4097 30001; do head -c $size /dev/urandom >tree/directory/$size; done
        ln tree/small tree/hard
        ln -s directory/512 tree/link
        mkfifo tree/pipe
        truncate -s 300K tree/holes
        for at in 0 5000 9000 100000 307195; do
            printf piece | dd of=tree/holes bs=1 seek=$at conv=notrunc status=none
        done

        """

    @Test(arguments: ["gnu", "oldgnu", "pax", "ustar", "v7"])
    func archivesOfGNUTar(format: String) throws {
        let layer = try expectIntact(
            archive(by: Self.tree + "tar --format=$2 --exclude=tree/pipe -cf archive tree", format))
        for name in ["small", "directory/4097", "directory/30001", "holes"] {
            #expect(try layer.content(of: "tree/" + name) == contents("tree/" + name), "\(name)")
        }
    }

    @Test(arguments: ["0.0", "0.1", "1.0"])
    func sparseFiles(version: String) throws {
        let archive = try archive(
            by: Self.tree + "tar --format=pax -S --sparse-version=$2 -cf archive tree", version)
        let layer = try expectIntact(archive)
        #expect(try layer.content(of: "tree/holes") == contents("tree/holes"))
        #expect(layer.device.count < 100_000, "holes take no place")
    }

    @Test func archivesOfPython() throws {
        let script = """
            python3 - <<'end'
            import tarfile, io
            for form in tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT, tarfile.PAX_FORMAT:
                with tarfile.open(str(form), 'w', format=form) as archive:
                    for name in ['a', 'd' * 90 + '/' + 'e' * 90, 'f' * (50 if form == 0 else 250)]:
                        for size in 0, 1, 512, 5000:
                            entry = tarfile.TarInfo(name + str(size))
                            entry.size = size
                            entry.uid = 7 if form == 0 else 3000000000
                            entry.mtime = 1.5
                            archive.addfile(entry, io.BytesIO(b'x' * size))
            end
            cp "$2" archive
            """
        for format in ["0", "1", "2"] {
            let layer = try expectIntact(archive(by: script, format))
            #expect(layer.entries.count == 12)
            #expect(layer.entries.allSatisfy { $0.attributes.uid == (format == "0" ? 7 : 3_000_000_000) })
        }
    }

    private func small() -> TarArchive {
        var archive = TarArchive()
        archive.add("a", .file, [UInt8](repeating: 1, count: 700))
        archive.add("b", .file, [2])
        return archive
    }

    @Test func whatFollowsTheEndStays() throws {
        let rest = (0..<5000).map { UInt8(truncatingIfNeeded: $0) }
        #expect(try expectIntact(small().whole + rest).entries.count == 2)
        #expect(try expectIntact(small().whole + small().whole).entries.count == 2, "a second archive is no part of it")
    }

    @Test func anArchiveMayEndWithoutAMark() throws {
        #expect(try expectIntact(small().bytes).entries.count == 2)
        #expect(try expectIntact(small().bytes + [UInt8](repeating: 0, count: 512)).entries.count == 2)
        #expect(try expectIntact([]).entries.isEmpty)
        #expect(try expectIntact([UInt8](repeating: 0, count: 1024)).device.isEmpty)
    }

    @Test func garbageInThePaddingStays() throws {
        var archive = small().whole
        archive.replaceSubrange(512 + 700..<512 + 1024, with: repeatElement(0xEE, count: 324))
        #expect(try expectIntact(archive).content(of: "a") == [UInt8](repeating: 1, count: 700))
    }

    @Test func cutsBetweenReadsChangeNothing() throws {
        let seed = seedOfThisRun()
        var random = SeededGenerator(seed: seed)
        var archive = TarArchive()
        for number in 0..<30 {
            let size = Int.random(in: 0...(number % 10 == 0 ? 300_000 : 9000), using: &random)
            archive.add("file\(number)", .file, random.bytes(size), xattrs: number % 3 == 0 ? [("user.a", [1])] : [])
        }
        let whole = try expectIntact(archive.whole)
        for limit in [3000, 100_000] {
            let pieces = try expectIntact(archive.whole) { Int.random(in: 1...limit, using: &random) }
            #expect(pieces.headers == whole.headers && pieces.chunks == whole.chunks, "seed \(seed)")
        }
    }

    @Test func aLargeFileHasChunksOfItsOwn() throws {
        var random = SeededGenerator(seed: 3)
        let large = random.bytes(700_001)
        func chunks(after size: Int) throws -> Set<[UInt8]> {
            var archive = TarArchive()
            archive.add("before", .file, random.bytes(size))
            archive.add("large", .file, large)
            archive.add("behind", .file, [1])
            return Set(try expectIntact(archive.whole).chunks)
        }
        let shared = try chunks(after: 10).intersection(chunks(after: 5000))
        #expect(shared.reduce(0) { $0 + $1.count } >= large.count)
    }
}

/// The seed of this run, printed so that it can be used again.
func seedOfThisRun() -> UInt64 {
    let value = getenv("CHUNKD_TEST_SEED").map { String(cString: $0) }
    let seed = SeededGenerator.seedOfThisRun(environment: value.map { ["CHUNKD_TEST_SEED": $0] } ?? [:])
    print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
    return seed
}
