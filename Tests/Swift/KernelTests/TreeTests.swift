import ChunkCore
import Glibc
import LinuxSystem
import TestSupport
import Testing

/// Trees of an unusual kind: very many files, nothing but holes, nothing but empty files, the same content over and over.
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
struct TreeTests {
    let scratch: ScratchDirectory
    let tree: String

    init() throws {
        scratch = try ScratchDirectory("trees")
        tree = try scratch.makeDirectory("tree")
        // Files are made much faster in memory.
        try Command.run("mount", "-t", "tmpfs", "tmpfs", tree)
    }

    private func write(_ name: String, _ bytes: [UInt8]) throws {
        try File(path: tree + "/" + name, flags: O_CREAT | O_WRONLY, mode: 0o644).writeAll(bytes, at: 0)
    }

    @Test func aTreeOfVeryManyFilesIsMountedAtOnceAndLookedThroughWithoutChunkd() throws {
        let (directories, files) = (50, 1000)
        for directory in 0..<directories {
            try retrying("mkdir") { mkdir("\(tree)/\(directory)", 0o755) }
            for file in 0..<files {
                close(try retrying("open") { open("\(tree)/\(directory)/\(file)", O_CREAT | O_WRONLY, 0o644) })
            }
        }
        var random = SeededGenerator(seed: 43)
        let bytes = random.bytes(300_000)
        try write("data", bytes)
        let image = try GateImage(tree: tree, in: scratch)
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        _ = try client.open(image, mount: false)
        let clock = ContinuousClock()
        var path = ""
        // Taken in before: this is what each container of it costs.
        let time = try clock.measure { path = try client.open(image).path }
        #expect(time < .seconds(1))
        client.close()
        #expect(client.waitClosed())
        for command in [["find", path, "-type", "f"], ["du", "-s", path], ["stat", path + "/7/77", path + "/data"]] {
            var text = ""
            let time = try clock.measure { text = try Command(command[0], Array(command.dropFirst())).require() }
            #expect(time < .seconds(1), "\(command[0])")
            if command[0] == "find" { #expect(text.count { $0 == "\n" } == directories * files + 1) }
        }
        let next = try gate.connect()
        let readers = try Readers(1, path: path + "/data", offset: 0, length: bytes.count)
        try next.serve(image) { readers.finished == 1 }
        #expect(try readers.wait() == [.bytes(bytes)])
        #expect(try Readers(1, path: path + "/7/77", offset: 0, length: 1).wait() == [.bytes([])])
    }

    @Test func holesEmptyFilesAndRepeatedContentReadAsTheyAre() throws {
        let large = 16 << 20
        var random = SeededGenerator(seed: 47)
        let same = random.bytes(1 << 20)
        let trees: [(name: String, files: [(String, [UInt8]?)])] = [
            ("empty", [("a", []), ("b", [])]),
            ("holes", [("hole", nil)]),
            ("repeated", (0..<20).map { ("\($0)", same) }),
        ]
        let gate = try RunningGate(scratch)
        defer { gate.killAndUnmount() }
        let client = try gate.connect()
        for (name, files) in trees {
            for (file, bytes) in files {
                try write(file, bytes ?? [])
                if bytes == nil { try File(path: tree + "/" + file, flags: O_WRONLY).truncate(to: UInt64(large)) }
            }
            let image = try GateImage(tree: tree, in: scratch, name: name)
            #expect(image.blob.count <= 1 << 20, "\(name): each content is stored once")
            let path = try client.open(image).path
            for (file, bytes) in files {
                let readers = try Readers(1, path: path + "/" + file, offset: 0, length: bytes?.count ?? large)
                try client.serve(image) { readers.finished == 1 }
                #expect(try readers.wait() == [.bytes(bytes ?? [UInt8](repeating: 0, count: large))], "\(name)/\(file)")
                try retrying("unlink") { unlink(tree + "/" + file) }
            }
        }
        #expect(try client.counters()[.selfEvents] == 0)
    }
}
