import Glibc
import ImageFormat
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Layers of an ordinary image")
    struct LayerComparison {
        @Test("our tree of them is the one that containerd's overlay snapshotter shows")
        func containerd() throws {
            let seed = SeededGenerator.seedOfThisRun(
                environment: getenv("CHUNKD_TEST_SEED").map { ["CHUNKD_TEST_SEED": String(cString: $0)] } ?? [:])
            print("seed \(seed) (CHUNKD_TEST_SEED repeats it)")
            let scratch = try ScratchDirectory("comparison")
            try SampleTree.make(at: try scratch.makeDirectory("tree"), SampleTree.Options(seed: seed))
            try Command(
                "tar",
                [
                    "--format=pax", "--xattrs", "--xattrs-include=*", "--numeric-owner", "-C", scratch.path, "-cf",
                    scratch.appending("layer1"), "tree",
                ]
            ).require()
            for (number, layer) in [Self.second.whole, Self.third.whole].enumerated() {
                let file = try File(
                    path: scratch.appending("layer\(number + 2)"), flags: O_CREAT | O_WRONLY, mode: 0o644)
                try layer.withUnsafeBytes { try file.writeAll($0, at: 0) }
            }
            let ours = try Self.mount(layers: 3, in: scratch)
            let runtime = try Self.startContainerd(in: scratch)
            defer { runtime.stop() }
            let theirs = try scratch.makeDirectory("containerd")
            try Command("sh", ["-euc", Self.script, "sh", scratch.path, theirs]).require()
            defer { ScratchDirectory.unmountAll(beneath: theirs) }
            // containerd makes the root itself, so its time is another one.
            let report = try GoldenReader(original: theirs + "/tree", seed: seed).compare(with: ours + "/tree")
            #expect(report.files > 300)
            #expect(try BytePath(ours).entries() == BytePath(theirs).entries())
        }

        /// Every directory that changes is listed: others get the time of the unpacking.
        private static let second: TarArchive = {
            var layer = TarArchive()
            layer.add("tree/", .directory, mode: 0o711, mtime: 5)
            for name in ["holes", "modes"] { layer.add("tree/.wh." + name) }
            layer.add("tree/special/", .directory, mode: 0o700)
            layer.add("tree/special/new", .file, [1, 2, 3])
            layer.add("tree/special/.wh..wh..opq")
            layer.add("tree/bin", .file, [4], mode: 0o4755)
            layer.add("tree/d/", .directory, mode: 0o750, owner: (70_000, 1), mtime: 7, xattrs: [("user.a", [1])])
            layer.add("tree/d/file", .file, [5], xattrs: [("trusted.overlay.opaque", Array("y".utf8))])
            layer.add("tree/d/hard", .hardLink, link: "tree/d/file", mode: 0o600, owner: (1, 2), mtime: 9)
            layer.add("tree/link", .symlink, link: "d", mode: 0o600)
            layer.add("tree/link/through", .blockDevice, device: (259, 70_000))
            layer.add("tree/old", .file, pax: [("mtime", "-1.5")])
            let list: [UInt8] = AccessListValue.extended(mode: 0o777)
            layer.add(
                "tree/acl/", .directory, mode: 0o2770, owner: (0, 50), xattrs: [(AccessListValue.defaultName, list)])
            layer.add(
                "tree/acl/inherits", .file, [6], mode: 0o640, pax: [("uid", "4294967294"), ("gid", "4294967295")])
            layer.add("tree/acl/directory/", .directory, mode: 0o710)
            layer.add("tree/acl/narrowed", mode: 0o600, xattrs: [(AccessListValue.accessName, list)])
            layer.add("tree/acl/minimal", xattrs: [(AccessListValue.accessName, AccessListValue.minimal(mode: 0o777))])
            layer.add("tree/acl/link", .symlink, link: "inherits", xattrs: [("user.a", [1])])
            layer.add("tree/acl/pipe", .fifo, xattrs: [("user.a", [1])])
            return layer
        }()

        private static let third: TarArchive = {
            var layer = TarArchive()
            layer.add(".wh..wh..opq")
            layer.add("tree/", .directory, mode: 0o755, mtime: 6)
            layer.add("tree/old", .characterDevice)
            layer.add("tree/bin/", .directory, mtime: 8)
            layer.add("tree/bin/new", .fifo)
            layer.add("tree/d/", .directory, mode: 0o751, mtime: 8)
            layer.add("tree/d/other", .symlink, link: "nowhere")
            return layer
        }()

        /// Splits `layer1` and the others into devices, and mounts the bootstrap that their headers give.
        private static func mount(layers: Int, in scratch: ScratchDirectory) throws -> String {
            var tree = LayerTree()
            var devices: [(path: String, size: UInt64)] = []
            for number in 1...layers {
                var splitter = LayerSplitter()
                let device = try File(
                    path: scratch.appending("device\(number)"), flags: O_CREAT | O_WRONLY, mode: 0o644)
                var size: UInt64 = 0
                func append(_ chunk: UnsafeRawBufferPointer) throws {
                    try device.writeAll(chunk, at: size)
                    size += UInt64(chunk.count)
                }
                try File(path: scratch.appending("layer\(number)"), flags: O_RDONLY).contents(limit: 1 << 30)
                    .withUnsafeBytes { try splitter.feed($0, headers: { _ in }, chunk: append) }
                try splitter.finish(chunk: append)
                if size > 0 { devices.append((scratch.appending("device\(number)"), size)) }
                tree.begin(device: size > 0 ? UInt16(devices.count) : 0)
                for entry in splitter.takeEntries() { try tree.apply(entry) }
            }
            let bootstrap = try BootstrapWriter.write(tree.fileTree(), devices: devices.map { .init(size: $0.size) })
            let image = scratch.appending("bootstrap")
            try bootstrap.withUnsafeBytes {
                try File(path: image, flags: O_CREAT | O_WRONLY, mode: 0o644).writeAll($0, at: 0)
            }
            let target = try scratch.makeDirectory("ours")
            try Mount.erofs(image: image, devices: devices.map(\.path), at: target)
            return target
        }

        /// A containerd of the test's own, with nothing but images and snapshots.
        private static func startContainerd(in scratch: ScratchDirectory) throws -> ProcessFixture {
            let directory = scratch.path
            let settings = """
                version = 2
                root = "\(directory)/root"
                state = "\(directory)/state"
                disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]
                [grpc]
                  address = "\(directory)/socket"
                [ttrpc]
                  address = "\(directory)/ttrpc"
                """
            try Array(settings.utf8).withUnsafeBytes {
                try File(path: directory + "/settings", flags: O_CREAT | O_WRONLY, mode: 0o644).writeAll($0, at: 0)
            }
            let process = try ProcessFixture(
                ["containerd", "--config", directory + "/settings"], logFile: directory + "/log")
            let isReady = Wait.until(.seconds(30)) {
                process.poll() != nil || (try? Command.run("ctr", "-a", directory + "/socket", "version")) != nil
            }
            guard isReady, process.poll() == nil else { throw FixtureError("containerd: \(process.log.suffix(2000))") }
            return process
        }

        /// DIRECTORY TARGET
        private static let script = """
            cd "$1"
            umoci init --layout image
            umoci new --image image:1
            for layer in layer1 layer2 layer3; do umoci raw add-layer --image image:1 "$layer"; done
            tar -C image -cf image.tar .
            ctr -a "$1/socket" images import --base-name test/layers --snapshotter overlayfs image.tar
            ctr -a "$1/socket" images mount --snapshotter overlayfs test/layers:1 "$2"
            """
    }
}
