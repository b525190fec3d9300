import Glibc
import LinuxSystem
import TestSupport
import Testing

/// `chunkctl image ls`, `cat` and `extract`: files of an image without a mount.
@Suite(.timeLimit(.minutes(5)), .enabled(if: geteuid() == 0, "needs root, to make the sample tree"))
struct ImageFileTests {
    /// A registry, and a tree that images are made of.
    private final class Source {
        let registry: RegistryFixture
        let scratch: ScratchDirectory
        let tree: String
        let seed = SeededGenerator.seedOfThisRun(environment: Environment.all)

        init() throws {
            print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
            registry = try RegistryFixture.start()
            scratch = try ScratchDirectory("image-files")
            tree = try scratch.makeDirectory("tree")
        }

        func reference(_ name: String) -> String { "\(registry.host)/test/\(name):1" }

        func make() throws { try SampleTree.make(at: tree, SampleTree.Options(seed: seed)) }

        func control(_ arguments: [String]) throws -> Command.Output {
            var command = Command(Programs.path("chunkctl"), arguments)
            command.environment = ["CHUNKD_CONFIG": "/dev/null", "TMPDIR": scratch.path]
            return try command.run()
        }

        func control(_ arguments: String...) throws -> Command.Output { try control(arguments) }

        /// Runs it and returns its messages.
        @discardableResult
        func require(_ arguments: String...) throws -> String {
            let output = try control(arguments)
            guard output.status == 0 else { throw FixtureError("\(arguments): \(output.errors)") }
            return output.errors
        }

        /// Runs `image cat` with its output in a file. Returns its status and that file.
        func cat(_ image: String, _ paths: String...) throws -> (status: Int32, file: String, errors: String) {
            let file = scratch.appending("output")
            let script = "file=$1; shift; exec \"$@\" >\"$file\""
            var command = Command(
                "sh", ["-c", script, "sh", file, Programs.path("chunkctl"), "image", "cat", image] + paths)
            command.environment = ["CHUNKD_CONFIG": "/dev/null"]
            let output = try command.run()
            return (output.status, file, output.errors)
        }

        /// Bytes of blobs that the registry has sent.
        var sent: Int {
            registry.log.split(separator: "\n").reduce(0) { sum, line in
                guard line.contains("/blobs/"), line.contains("response completed"),
                    let found = line.firstMatch(of: /http\.response\.written=(\d+)/)
                else { return sum }
                return sum + (Int(found.1) ?? 0)
            }
        }
    }

    private static func bytes(_ path: String) throws -> [UInt8] {
        try File(path: path, flags: O_RDONLY).contents(limit: 1 << 30)
    }

    @Test(arguments: ["zstd", "raw"])
    func anExtractedTreeIsTheOneThatWasBuilt(compression: String) throws {
        let source = try Source()
        try source.make()
        let image = source.reference("sample")
        try source.require("image", "build", source.tree, image, "--compression", compression)
        let target = source.scratch.appending("extracted")
        try source.require("image", "extract", image, target)
        let report = try GoldenReader(original: source.tree, seed: source.seed).compare(with: target)
        #expect(report.files > 300)
        // Holes take no place.
        #expect(try Command.run("du", "-k", target + "/holes/all").hasPrefix("0\t"))

        let again = try source.control("image", "extract", image, target)
        #expect(again.status == 2 && again.errors.contains("is not empty"), "\(again.errors)")
        try source.require("image", "extract", image, target, "--overwrite")
        try GoldenReader(original: source.tree, seed: source.seed).compare(with: target)
        let part = source.scratch.appending("part")
        try source.require("image", "extract", image, "/links/other", part)
        #expect(try Self.bytes(part + "/third") == Self.bytes(source.tree + "/links/first"))
    }

    @Test func aFileCostsItsChunksAlone() throws {
        let source = try Source()
        var random = SeededGenerator(seed: source.seed)
        for (name, size) in [("a", 40 << 20), ("b", 3_000_001), ("c", 40 << 20)] {
            let file = try File(path: source.tree + "/" + name, flags: O_WRONLY | O_CREAT)
            try file.writeAll(random.bytes(size), at: 0)
        }
        let image = source.reference("large")
        try source.require("image", "build", source.tree, image)
        let before = source.sent
        let list = try source.control("image", "ls", image)
        #expect(list.text == "a\nb\nc\n", "\(list.errors)")
        #expect(source.sent - before < 100_000, "a list fetched data")
        let read = try source.cat(image, "/b")
        #expect(try read.status == 0 && Self.bytes(read.file) == Self.bytes(source.tree + "/b"), "\(read.errors)")
        // The registry logs a request after it has sent the response.
        _ = Wait.until(.seconds(20)) { source.sent - before >= 3_000_000 }
        let cost = source.sent - before
        #expect((3_000_000..<3_200_000).contains(cost), "\(cost) bytes came for a file of 3,000,001")
        var full = Command("sh", ["-c", "exec \"$0\" image ls \"$1\" >/dev/full", Programs.path("chunkctl"), image])
        full.environment = ["CHUNKD_CONFIG": "/dev/null"]
        let lost = try full.run()
        #expect(
            lost.status == 1 && lost.errors.contains("standard output"), "a list that was not written is no success")
    }

    @Test func damagedBytesAreNeverWritten() throws {
        let source = try Source()
        var random = SeededGenerator(seed: source.seed)
        let file = try File(path: source.tree + "/file", flags: O_WRONLY | O_CREAT)
        try file.writeAll(random.bytes(20 << 20), at: 0)
        let image = source.reference("damaged")
        try source.require("image", "build", source.tree, image, "--compression", "raw")
        let blob = try File(path: try #require(try source.registry.largestBlob()), flags: O_RDWR)
        var byte = try blob.bytes(at: 15 << 20, count: 1)
        byte[0] ^= 1
        try blob.writeAll(byte, at: 15 << 20)

        let read = try source.cat(image, "file")
        #expect(read.status == 1 && read.errors.contains("hashes to"), "\(read.errors)")
        let (written, right) = (try Self.bytes(read.file), try Self.bytes(source.tree + "/file"))
        #expect(written.count <= 15 << 20 && memcmp(written, right, written.count) == 0)
        let target = source.scratch.appending("extracted")
        #expect(try source.control("image", "extract", image, target).status == 1)
        #expect(try Directory.names(target) == [], "a file that is not complete was left")
    }

    @Test func aDamagedLayerLosesOnlyTheDamagedFile() throws {
        let source = try Source()
        var random = SeededGenerator(seed: source.seed)
        for name in ["a", "b", "c"] {
            try File(path: "\(source.tree)/\(name)", flags: O_WRONLY | O_CREAT).writeAll(random.bytes(6 << 20), at: 0)
        }
        let (image, pki) = (source.reference("damaged"), source.scratch.appending("pki"))
        try source.registry.pushOCIImage(of: source.tree, to: image)
        try source.require("pki", "init", pki, "--trust-domain", "test.local")
        try source.require("pki", "issue", pki, "pipeline", "--indexer")
        try source.require("image", "index", image, "--cert", pki + "/pipeline.crt", "--key", pki + "/pipeline.key")
        let layer = try File(path: try #require(try source.registry.largestBlob()), flags: O_RDWR)
        try layer.writeAll([~(try layer.bytes(at: 9 << 20, count: 1)[0])], at: 9 << 20)

        for name in ["a", "b", "c"] {
            let read = try source.cat(image, "/data/\(name)", "--indexers", pki + "/ca.crt")
            let (written, right) = (try Self.bytes(read.file), try Self.bytes("\(source.tree)/\(name)"))
            let (isPrefix, isWhole) = (right.starts(with: written), written.count == right.count)
            #expect(isPrefix && isWhole == (name != "b") && (read.status == 0) == isWhole, "\(name): \(read.errors)")
        }
    }

    /// A link that one image has left must not lead the files of the next one out of the directory.
    @Test func noFileLeavesTheDirectory() throws {
        let source = try Source()
        let outside = try source.scratch.makeDirectory("outside")
        symlink(outside, source.tree + "/way")
        symlink(outside + "/file", source.tree + "/file")
        let links = "oci:" + source.scratch.appending("links")
        try source.require("image", "build", source.tree, links)
        let other = try source.scratch.makeDirectory("other")
        try Command.run("sh", "-c", "cd \(other) && mkdir way && echo bad >way/in && echo bad >file")
        let files = "oci:" + source.scratch.appending("files")
        try source.require("image", "build", other, files)

        let target = source.scratch.appending("target")
        try source.require("image", "extract", links, target)
        let next = try source.control("image", "extract", files, target, "--overwrite")
        #expect(next.status == 1 && next.errors.contains(target + "/way"), "\(next.errors)")
        #expect(try Directory.names(outside) == [])
        // Nor does a link lead to files of this machine.
        let read = try source.cat(links, "file")
        #expect(read.status == 1 && read.errors.contains("has no file"), "\(read.errors)")
    }

    @Test func rootExtractsBesideOtherUsers() throws {
        let source = try Source()
        try Command.run("sh", "-c", "cd \(source.tree) && mkdir home && echo new >home/file && mknod home/null c 1 3")
        let image = "oci:" + source.scratch.appending("image")
        try source.require("image", "build", source.tree, image)
        let target = try source.scratch.makeDirectory("target")
        try Command.run("sh", "-c", "cd \(target) && mkdir home && chown 7:7 home && chmod 750 home")
        try source.require("image", "extract", image, target, "--overwrite", "--no-owners")
        #expect(try Command.run("stat", "-c", "%u %g", target + "/home") == "7 7\n")
        #expect(try Directory.names(target + "/home") == ["file"], "a device node is a right, too")
        // The owner of the target could exchange a file before it gets its mode.
        chown(target, 7, 7)
        let refused = try source.control("image", "extract", image, target, "--overwrite")
        #expect(refused.status == 1 && refused.errors.contains("other users can write"), "\(refused.errors)")
    }

    @Test func anyUserExtracts() throws {
        let source = try Source()
        try source.make()
        let image = "oci:" + source.scratch.appending("image")
        try source.require("image", "build", source.tree, image)
        let home = try source.scratch.makeDirectory("home")
        chown(home, 65534, 65534)
        var command = Command(
            "setpriv",
            [
                "--reuid=65534", "--regid=65534", "--clear-groups", Programs.path("chunkctl"), "image", "extract",
                image,
                home + "/tree",
            ])
        command.environment = ["CHUNKD_CONFIG": "/dev/null"]
        let output = try command.run()
        #expect(output.status == 0 && output.errors.contains("3 device nodes were skipped"), "\(output.errors)")
        try Command.run("rm", "-r", source.tree + "/special")
        try Command.run("rm", "-r", home + "/tree/special")
        try GoldenReader(original: source.tree, seed: source.seed, metadata: false).compare(with: home + "/tree")
        #expect(try Command.run("stat", "-c", "%a", home + "/tree/modes/setuid") == "755\n")
    }

    @Test(arguments: ["555", "444", "111"]) func anyUserOverwritesReadOnlyDirectories(mode: String) throws {
        let source = try Source()
        try Command.run(
            "sh", "-c",
            "cd \(source.tree) && mkdir bin && echo new >bin/file && touch top && chmod 555 . && chmod \(mode) bin")
        let image = "oci:" + source.scratch.appending("image")
        try source.require("image", "build", source.tree, image)
        let home = try source.scratch.makeDirectory("home")
        chown(home, 65534, 65534)
        let user = ["--reuid=65534", "--regid=65534", "--clear-groups", Programs.path("chunkctl")]
        var command = Command("setpriv", user + ["image", "extract", image, home + "/tree", "--overwrite"])
        command.environment = ["CHUNKD_CONFIG": "/dev/null"]
        try command.require()
        try Command.run("sh", "-c", "echo old >\(home)/tree/bin/file")
        try command.require()
        #expect(try Command.run("cat", home + "/tree/bin/file") == "new\n")
        #expect(try Command.run("stat", "-c", "%a", home + "/tree", home + "/tree/bin") == "555\n\(mode)\n")
    }

    @Test func ociImagesAreReadThroughTheirIndexOrAsAWhole() throws {
        let source = try Source()
        try source.make()
        let image = source.reference("ordinary")
        try source.registry.pushOCIImage(of: source.tree, to: image)
        func extract(_ name: String, of image: String, trusting authority: String) throws -> String {
            let target = source.scratch.appending(name)
            let errors = try source.require("image", "extract", image, "/data", target, "--indexers", authority)
            // umoci rounds times.
            try GoldenReader(original: source.tree, seed: source.seed, metadata: false).compare(with: target)
            return errors
        }
        #expect(try extract("whole", of: image, trusting: "/nonexistent").contains("it has no lazy index"))
        #expect(try Directory.names(source.scratch.path).sorted() == ["tree", "whole"], "temporary files are left")

        let pki = source.scratch.appending("pki")
        try source.require("pki", "init", pki, "--trust-domain", "test.local")
        try source.require("pki", "issue", pki, "pipeline", "--indexer")
        try source.require("image", "index", image, "--cert", pki + "/pipeline.crt", "--key", pki + "/pipeline.key")
        #expect(try extract("untrusted", of: image, trusting: "/nonexistent").contains("is not signed by an indexer"))
        let unreadable = try source.require("image", "ls", image, "--indexers", pki + "/ca.crt/file")
        #expect(unreadable.contains("cannot read the CAs of indexers"))
        #expect(try !extract("lazy", of: image, trusting: pki + "/ca.crt").contains("downloaded in full"))

        let before = source.sent
        let read = try source.cat(image, "/data/links/relative", "--indexers", pki + "/ca.crt")
        #expect(try read.status == 0 && Self.bytes(read.file) == Self.bytes(source.tree + "/links/first"))
        #expect(source.sent - before < 4 << 20, "\(source.sent - before) bytes came for a small file")

        // The cluster's indexer may have a repository of its own for indexes.
        let unindexed = "\(source.registry.host)/test/unindexed:1"
        try Command.run(
            "skopeo", "copy", "--quiet", "--insecure-policy", "--preserve-digests", "--src-tls-verify=false",
            "--dest-tls-verify=false", "docker://\(image)", "docker://\(unindexed)")
        let settings = source.scratch.appending("settings.yaml")
        try Command.run(
            "sh", "-c", "echo 'indexer: {repository: \"\(source.registry.host)/test/ordinary\"}' >\(settings)")
        let list = try source.require(
            "image", "ls", unindexed, "--indexers", pki + "/ca.crt", "--config", settings)
        #expect(!list.contains("downloaded in full"), "\(list)")

        // A layer in zstd can only be read from its beginning, and is read once all the same.
        let (other, copy) = (source.reference("zstd"), "dir:" + source.scratch.appending("copy"))
        try Command.run(
            "skopeo", "copy", "--quiet", "--insecure-policy", "--src-tls-verify=false", "--dest-compress",
            "--dest-compress-format", "zstd", "docker://\(image)", copy)
        try Command.run(
            "skopeo", "copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false", copy, "docker://\(other)")
        try source.require("image", "index", other, "--cert", pki + "/pipeline.crt", "--key", pki + "/pipeline.key")
        let sent = source.sent
        #expect(try !extract("zstd", of: other, trusting: pki + "/ca.crt").contains("downloaded in full"))
        let layer = try File(path: try #require(try source.registry.largestBlob()), flags: O_RDONLY).size()
        #expect(UInt64(source.sent - sent) < layer + layer / 10, "\(source.sent - sent) bytes came, of \(layer)")
    }
}
