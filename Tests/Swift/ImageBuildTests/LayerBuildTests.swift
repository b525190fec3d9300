import ChunkCore
import Glibc
import ImageBuild
import LinuxSystem
import OCISpec
import TestSupport
import Testing

@Suite("Layers of ordinary images are applied as a runtime would, and never beyond the tree")
struct LayerBuildTests {
    private let fixture: BuildFixture

    init() throws { fixture = try BuildFixture("layers") }

    private var capability: [UInt8] { [1, 0, 0, 2, 0, 4, 0, 0] + [UInt8](repeating: 0, count: 12) }

    private func lower() -> TarArchive {
        var tar = TarArchive()
        tar.add("etc/", .directory, mode: 0o755, mtime: 111)
        tar.add("etc/a", .file, Array("A".utf8), mode: 0o4755, owner: (1000, 1001), mtime: 222)
        tar.add("etc/hard", .hardLink, link: "etc/a", mode: 0o4755, owner: (1000, 1001), mtime: 222)
        tar.add("etc/sym", .symlink, link: "../etc/a", mtime: 333)
        tar.add("dev/", .directory, mode: 0o755)
        tar.add("dev/null", .characterDevice, mode: 0o666, device: (1, 3))
        tar.add("dev/disk", .blockDevice, mode: 0o660, owner: (0, 6), device: (8, 1))
        tar.add("dev/pipe", .fifo)
        tar.add(
            "capable", .file, [1, 2, 3], mode: 0o755,
            xattrs: [("user.one", [1]), ("user.two", [2]), ("security.capability", capability), ("trusted.x", [9])])
        tar.add("gone", .file, [1])
        tar.add("gone-directory/", .directory)
        tar.add("gone-directory/inner", .file, [1])
        tar.add("opaque/", .directory)
        tar.add("opaque/old", .file, [1])
        tar.add("opaque/deep/", .directory)
        tar.add("opaque/deep/old", .file, [1])
        tar.add("becomes-file/", .directory)
        tar.add("becomes-file/inner", .file, [1])
        tar.add("becomes-directory", .file, [1])
        tar.add("large", .file, [UInt8](repeating: 7, count: 3_000_000))
        return tar
    }

    private func upper() -> TarArchive {
        var tar = TarArchive()
        tar.add(".wh.gone")
        tar.add(".wh.gone-directory")
        tar.add("opaque/", .directory, mode: 0o700, mtime: 444)
        tar.add("opaque/.wh..wh..opq")
        tar.add("opaque/new", .file, Array("N".utf8))
        tar.add("becomes-file", .file, Array("F".utf8))
        tar.add("becomes-directory/", .directory)
        tar.add("becomes-directory/inner", .file, Array("I".utf8))
        tar.add("implied/parent/file", .file, Array("P".utf8))
        tar.add("etc/b", .file, Array("B".utf8), mtime: 555)
        return tar
    }

    /// The built image, mounted, as `find -printf` shows it: name, type and mode, owner, whole mtime, link target.
    private func listing(_ layout: String = "image") async throws -> [String: String] {
        let text = try await fixture.mounted(layout) { target in
            try Command.run("find", target, "-mindepth", "1", "-printf", #"%P\t%M %U:%G %T@ %l\n"#)
        }
        var out: [String: String] = [:]
        for line in text.split(separator: "\n") {
            let parts = line.split(separator: "\t", maxSplits: 1, omittingEmptySubsequences: false)
            out[String(parts[0])] = String(parts[1]).replacing(".0000000000", with: "")
        }
        return out
    }

    private func source(_ image: OCIImage, _ name: String = "source") throws -> ImageSource {
        try image.write(to: fixture.path(name), tag: "t")
        return .layout(path: fixture.path(name), tag: "t")
    }

    @Test(.enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
    func whiteoutsLinksOwnersAndDevicesAreApplied() async throws {
        try await fixture.build(try source(OCIImage(layers: [lower(), upper()])))
        let found = try await listing()
        #expect(found["gone"] == nil && found["gone-directory"] == nil && found["gone-directory/inner"] == nil)
        #expect(found["opaque/old"] == nil && found["opaque/deep"] == nil && found["opaque/new"] != nil)
        #expect(found["opaque"] == "drwx------ 0:0 444 ")
        #expect(found["becomes-file"]?.hasPrefix("-rw-r--r--") == true && found["becomes-file/inner"] == nil)
        #expect(found["becomes-directory/inner"] != nil)
        #expect(found["etc"] == "drwxr-xr-x 0:0 111 ", "what was added later does not change the directory's time")
        #expect(found["etc/a"] == "-rwsr-xr-x 1000:1001 222 " && found["etc/hard"] == found["etc/a"])
        #expect(found["etc/sym"] == "lrwxrwxrwx 0:0 333 ../etc/a")
        #expect(found["dev/pipe"]?.hasPrefix("p") == true)
        #expect(found["dev/disk"] == "brw-rw---- 0:6 1000000000 ")
        #expect(found["implied/parent/file"] != nil && found["implied/parent"] == "drwxr-xr-x 0:0 0 ")
        #expect(!found.keys.contains { $0.split(separator: "/").last?.hasPrefix(".wh.") == true })
        let details = try await fixture.mounted { target in
            [
                try Command.run("stat", "-c", "%t:%T", target + "/dev/null", target + "/dev/disk"),
                try Command.run("stat", "-c", "%h", target + "/etc/a"),
                try Command.run("getfattr", "-d", "-m", "-", "--absolute-names", target + "/capable"),
                try Command.run("sh", "-c", "cat '\(target)'/etc/hard '\(target)'/opaque/new '\(target)'/becomes-file"),
            ]
        }
        #expect(details[0] == "1:3\n8:1\n" && details[1] == "2\n")
        for name in ["user.one", "user.two", "security.capability"] { #expect(details[2].contains(name)) }
        #expect(!details[2].contains("trusted.x"), "an overlayfs above would obey some of them")
        #expect(details[3] == "ANF")
        #expect(fixture.leftovers == [])
    }

    @Test func allWaysToPackLayersGiveTheSameImage() async throws {
        var digests: [Digest] = []
        for compression in [OCIImage.Compression.gzip, .zstd, .none] {
            for docker in [false, true] where !(docker && compression == .zstd) {
                var image = OCIImage(layers: [lower(), upper()])
                image.compression = compression
                image.usesDockerTypes = docker
                let name = "\(compression)-\(docker)"
                let result = try await fixture.build(try source(image, name), to: name + ".image")
                digests.append(result.manifestDigest)
            }
        }
        #expect(digests.count == 5 && Set(digests).count == 1)
    }

    @Test func theConfigIsKeptButForItsLayers() async throws {
        var image = OCIImage(layers: [lower()])
        image.config = #"""
            "created":"2020-01-02T03:04:05.678Z","author":"ü/\"x\"","config":{"Cmd":["/bin/sh","-c","echo a/b"],"User":"7:8",\#
            "Healthcheck":{"Interval":30000000000},"Labels":{"sha256:looks":"like a digest"}},"x-other":[1,2.5,null,true,18446744073709551615]
            """#
        try await fixture.build(try source(image))
        let summary = try await fixture.inspect()
        #expect(summary.config.created == "2020-01-02T03:04:05.678Z" && summary.config.user == "7:8")
        #expect(summary.config.command == ["/bin/sh", "-c", "echo a/b"])
        let text = String(decoding: try await fixture.documents().config, as: UTF8.self)
        for part in [
            #""author":"ü/\"x\"""#, #""Interval":30000000000"#, #""Labels":{"sha256:looks":"like a digest"}"#,
            #""x-other":[1,2.5,null,true,18446744073709551615]"#,
        ] { #expect(text.contains(part), "\(part)") }
        #expect(!text.contains("history"))
        // diff_ids: one a layer, of the uncompressed content.
        let parts = try await fixture.parts()
        let raw = try Command.run("sha256sum", try #require(parts.blob)).prefix(64)
        let expected = [summary.layers[0].digest.hex, String(raw), summary.layers[2].digest.hex]
        #expect(text.contains(#""diff_ids":["# + expected.map { "\"sha256:\($0)\"" }.joined(separator: ",") + "]"))
    }

    @Test func theManifestIsCanonicalAndKeepsTheTokenRule() async throws {
        let result = try await fixture.build(try source(OCIImage(layers: [lower()])))
        let text = String(decoding: try await fixture.documents().manifest, as: UTF8.self)
        let summary = try await fixture.inspect()
        #expect(summary.manifestDigest == result.manifestDigest)
        #expect(!text.contains(" ") && !text.contains("\n") && !text.contains("\\/"))
        #expect(text.hasPrefix(#"{"annotations":{"dev.chunkd.image.version":"1"},"config":{"digest":"sha256:"#))
        let tokens = text.split(separator: "sha256:", omittingEmptySubsequences: false).dropFirst().map {
            $0.prefix(64)
        }
        #expect(tokens.map(String.init) == ([summary.config.digest] + summary.layers.map(\.digest)).map(\.hex))
        #expect(text.contains("\"\(ChunkdImage.rawSizeAnnotation)\":\"\(result.rawSize)\""))
    }

    @Test func entriesThatLeadOutOfTheTreeStayInsideOrEndTheBuild() async throws {
        let outside = try fixture.scratch.makeDirectory("outside")
        try Directory.replaceFile(outside + "/victim", [1])
        let up = String(repeating: "../", count: 20)
        var hostile: [TarArchive] = []
        func layer(_ fill: (inout TarArchive) -> Void) {
            var tar = TarArchive()
            fill(&tar)
            hostile.append(tar)
        }
        layer { $0.add("../escape", .file, [1]) }
        layer { $0.add("a/" + up + outside.dropFirst() + "/escape", .file, [1]) }
        layer { $0.add(outside + "/escape", .file, [1]) }
        layer {
            $0.add("link", .symlink, link: outside)
            $0.add("link/escape", .file, [1])
        }
        layer {
            $0.add("link", .symlink, link: up + outside.dropFirst())
            $0.add("link/escape", .file, [1])
        }
        layer { $0.add("hard", .hardLink, link: outside + "/victim") }
        layer { $0.add("hard", .hardLink, link: up + outside.dropFirst() + "/victim") }
        layer {
            $0.add("link", .symlink, link: outside)
            $0.add("link/.wh.victim")
        }
        layer {
            $0.add("link", .symlink, link: outside)
            $0.add("link/.wh..wh..opq")
        }
        layer { $0.add(".wh...") }
        layer {
            $0.add("link", .symlink, link: outside)
            $0.add("link", .directory, mode: 0o777)
            $0.add("link/victim", .file, [2])
        }
        for (number, tar) in hostile.enumerated() {
            do {
                try await fixture.build(
                    try source(OCIImage(layers: [tar]), "hostile\(number)"), to: "hostile\(number).image")
            } catch let error as ImageBuildError { #expect(error.code == .unsupported, "layer \(number): \(error)") }
            #expect(try Directory.names(outside) == ["victim"], "layer \(number)")
            #expect(try fixture.contents(outside + "/victim") == [1], "layer \(number)")
            #expect(!Directory.exists(fixture.path("escape")) && !Directory.exists(fixture.path("tmp/escape")))
        }
        #expect(fixture.leftovers == [])
    }

    /// An index of images for these platforms and an attestation, as BuildKit makes them.
    private func multiPlatformSource(_ platforms: [Platform]) throws -> ImageSource {
        let layout = fixture.path("source")
        var entries: [Descriptor] = []
        for platform in platforms + [Platform(os: "unknown", architecture: "unknown")] {
            var tar = lower()
            tar.add("for-\(platform.architecture)", .file, [1])
            var image = OCIImage(layers: [tar])
            image.platform = platform
            entries.append(try image.write(to: layout))
        }
        try OCIImage.index([(try OCIImage.nested(entries, layout), "multi")], layout)
        return .layout(path: layout, tag: "multi")
    }

    @Test func allPlatformsOfASourceAreConvertedToAnIndex() async throws {
        let other = Platform(os: "linux", architecture: "s390x")
        let source = try multiPlatformSource([other, .current])
        let result = try await fixture.build(source)
        #expect(result.images.map(\.platform) == [other.description, Platform.current.description])
        for platform in [other, .current] {
            let image = try await ImageInspector().inspect(
                .layout(path: fixture.path("image"), tag: nil), platform: platform)
            #expect(image.config.platform == platform.description)
            #expect(result.images.map(\.manifestDigest).contains(image.manifestDigest))
        }
        #expect(try await fixture.build(source, to: "again").manifestDigest == result.manifestDigest)
        let both = try await fixture.build(source, to: "both") { $0.platforms = [other, .current] }
        #expect(both.manifestDigest == result.manifestDigest)
    }

    @Test func thePlatformOfAMultiPlatformSourceIsChosen() async throws {
        let other = Platform(os: "linux", architecture: "s390x")
        let source = try multiPlatformSource([other, .current])
        let one = try await fixture.build(source, to: "other") { $0.platforms = [other] }
        let image = try await fixture.inspect("other")
        #expect(image.config.platform == other.description && image.manifestDigest == one.manifestDigest)
        let missing = Platform(os: "plan9", architecture: "mips")
        await #expect(throws: ImageBuildError.self) {
            try await fixture.build(source, to: "none") { $0.platforms = [missing] }
        }
        try OCIImage(layers: [lower()]).write(to: fixture.path("single"), tag: "t")
        let single = ImageSource.layout(path: fixture.path("single"), tag: "t")
        for platforms in [[other], [other, .current]] {
            await #expect(throws: ImageBuildError.self, "it is for this machine only") {
                try await fixture.build(single, to: "none") { $0.platforms = platforms }
            }
        }
    }

    @Test func damagedSourcesAreRefusedAndNamed() async throws {
        func refusal(_ name: String, _ damage: (String) throws -> Void) async throws -> ImageBuildError.Code? {
            let damaged = try source(OCIImage(layers: [lower()]), name)
            try damage(fixture.path(name))
            do {
                try await fixture.build(damaged, to: name + ".image")
                return nil
            } catch { return (error as? ImageBuildError)?.code }
        }
        func largest(_ layout: String) throws -> String {
            try Command.run("sh", "-c", "ls -S '\(layout)'/blobs/sha256/* | head -1 | tr -d '\\n'")
        }
        #expect(try await refusal("intact") { _ in } == nil)
        #expect(
            try await refusal("flipped") { layout in
                let layer = try largest(layout)
                let file = try File(path: layer, flags: O_RDWR)
                try [UInt8(0xFF)].withUnsafeBytes { try file.writeAll($0, at: 100) }
            } == .corruptSource)
        #expect(
            try await refusal("longer") { try Command.run("sh", "-c", "printf x >>'\(try largest($0))'") }
                == .corruptSource)
        #expect(try await refusal("missing") { try Command.run("rm", try largest($0)) } == .inputOutput)
        #expect(
            try await refusal("no-json") { try Directory.replaceFile($0 + "/index.json", Array("{".utf8)) }
                == .badSource)
        let tagged = try source(OCIImage(layers: [lower()]), "tags")
        #expect(tagged.description.hasSuffix(":t"))
        await #expect(throws: ImageBuildError.self) {
            try await fixture.build(.layout(path: fixture.path("tags"), tag: "other"), to: "x")
        }
        #expect(fixture.leftovers == [])
    }

    @Test func layersMayRepeatAndMayBeMissing() async throws {
        var first = TarArchive()
        first.add("file", .file, [1])
        var second = TarArchive()
        second.add("file", .file, [2, 2])
        for compression in [OCIImage.Compression.gzip, .zstd] {
            var image = OCIImage(layers: [first, second, first])
            image.compression = compression
            let name = "\(compression)"
            let repeated = try await fixture.build(try source(image, name), to: name + ".image")
            #expect(repeated.fileBytes == 1, "the last layer wins")
        }
        let empty = try await fixture.build(try source(OCIImage(layers: []), "empty"), to: "empty.image")
        #expect(empty.files == 1 && empty.rawSize == 0)
    }

    @Test func imagesShareTheBlobsOfTheirBase() async throws {
        func app(_ text: String) -> TarArchive {
            var tar = TarArchive()
            tar.add("app", .file, Array(text.utf8))
            return tar
        }
        var blobs: [[Digest]] = []
        for (number, layers) in [[lower(), app("one")], [lower(), upper(), app("two")]].enumerated() {
            try await fixture.build(try source(OCIImage(layers: layers), "\(number)"), to: "image-\(number)")
            blobs.append(try await fixture.inspect("image-\(number)").blobs.map(\.digest))
        }
        #expect(blobs[0].count == 2 && blobs[1].count == 3 && blobs[0][0] == blobs[1][0])
        #expect(Set(blobs[0] + blobs[1]).count == 4)
    }

    @Test func dataThatNoFileHasIsLeftOut() async throws {
        func layer(_ byte: UInt8, mtime: Int = 1) -> TarArchive {
            var tar = TarArchive()
            tar.add("file", .file, [byte], mtime: mtime)
            return tar
        }
        var other = TarArchive()
        other.add("other", .file, [2], mtime: 7)
        // The first layer is hidden by the second, which has the same data as the third.
        let image = OCIImage(layers: [layer(1), layer(2), other])
        let result = try await fixture.build(try source(image))
        #expect(try await fixture.inspect().blobs.count == 1 && result.rawSize == 4096 && result.fileBytes == 2)
    }

    @Test func aLayerWithTheChunksOfAnEarlierOneKeepsItsBlob() async throws {
        let image = try source(OCIImage(layers: [lower(), upper()]))
        try await fixture.build(image, tag: "1") { $0.format = .zstd(level: 1) }
        let second = try await fixture.build(image, tag: "2") { $0.reusedTag = "1" }
        #expect(try await fixture.inspect(tag: "1").blobs == fixture.inspect(tag: "2").blobs)
        #expect(second.sentSize < 100_000)
    }

    @Test func chunkdImagesAreNoSource() async throws {
        try await fixture.build(try source(OCIImage(layers: [lower()])))
        do {
            try await fixture.build(.layout(path: fixture.path("image"), tag: nil), to: "again")
            Issue.record("built an image of an image's parts")
        } catch let error as ImageBuildError { #expect(error.code == .unsupported) }
    }

    @Test func aLayoutKeepsItsOtherTags() async throws {
        let tree = try fixture.scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/file", [1])
        let one = try await fixture.build(.directory(tree), tag: "one")
        try Directory.replaceFile(tree + "/file", [2])
        let two = try await fixture.build(.directory(tree), tag: "two")
        #expect(one.manifestDigest != two.manifestDigest)
        #expect(try await fixture.inspect(tag: "one").manifestDigest == one.manifestDigest)
        try await fixture.build(.directory(tree), tag: "one")
        #expect(try await fixture.inspect(tag: "one").manifestDigest == two.manifestDigest)
        await #expect(throws: ImageBuildError.self, "several images and no tag") { try await fixture.inspect() }
    }
}
