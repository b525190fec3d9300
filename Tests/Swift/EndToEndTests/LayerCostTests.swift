import ControlAPI
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("The cost of ordinary layers, for registry and disk")
    struct LayerCosts {
        private let scratch: ScratchDirectory
        private let registry: RegistryFixture
        private let authority: String

        init() throws {
            scratch = try ScratchDirectory("costs")
            registry = try RegistryFixture.start()
            authority = scratch.appending("pki")
            try Command.run(Programs.path("chunkctl"), "pki", "init", authority, "--trust-domain", "test.local")
            try Command.run(Programs.path("chunkctl"), "pki", "issue", authority, "pipeline", "--indexer")
        }

        /// Pushes an image whose layers are directories with files of 1 MiB: `a/000`, `a/001`, and so on. A layer has
        /// the same archive in all images.
        private func push(
            _ name: String, layers: String = "a", megabytes: Int, by packer: String, isIndexed: Bool = true
        ) throws -> String {
            let (reference, kind) = ("\(registry.host)/\(name)", packer.prefix(4))
            let script = #"""
                cd \#(scratch.path); name=\#(name); url=http://\#(registry.host)/v2/${name%:*} oci=application/vnd.oci.image
                sum() { echo sha256:$(openssl dgst -sha256 -r $1 | cut -c-64); }
                put() {
                    to=$(curl -sSf -X POST -w '%header{location}' $url/blobs/uploads/) digest=$(sum $1)
                    curl -sSf -T $1 "$to&digest=$digest"
                    printf '{"mediaType":"%s","digest":"%s","size":%s}' $oci.$2 $digest $(stat -c %s $1)
                }
                for layer in \#(layers); do
                    if [ ! -e $layer ]; then
                        mkdir $layer; head -c \#(megabytes)M /dev/urandom | split -d -a 3 -b 1M - $layer/
                        tar --sort=name -cf $layer.tar $layer
                    fi
                    \#(packer) <$layer.tar >packed
                    all+=,$(put packed layer.v1.tar+\#(kind)) sums+=,\"$(sum $layer.tar)\"
                done
                printf '{"architecture":"%s","os":"linux","rootfs":{"type":"layers","diff_ids":[%s]}}' \
                    $(dpkg --print-architecture) ${sums:1} >config
                printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' \
                    $oci.manifest.v1+json $(put config config.v1+json) ${all:1} |
                    curl -sSf -X PUT -H "Content-Type: $oci.manifest.v1+json" --data-binary @- $url/manifests/${name#*:}
                """#
            try Command.run("bash", "-eo", "pipefail", "-c", script)
            if isIndexed {
                try Command.run(
                    Programs.path("chunkctl"), "image", "index", reference, "--plain-http", "--cert",
                    authority + "/pipeline.crt", "--key", authority + "/pipeline.key")
            }
            return reference
        }

        /// Makes the registry lose the layer that was pushed last.
        private func loseLastLayer() throws {
            let digest = try Command.run("sha256sum", scratch.appending("packed")).prefix(64)
            try Command.run("find", registry.dataDirectory, "-path", "*/\(digest)/data", "-delete")
        }

        private func node(
            _ settings: [String] = [], on disk: LoopFileSystem? = nil, through host: String? = nil,
            without features: [Feature] = []
        ) throws -> Node {
            var options = Node.Options()
            options.settings = settings
            if let disk { options.stateParent = disk.path }
            options.plainRegistries = [host ?? registry.host]
            options.gateArguments = ["--indexers", authority + "/ca.crt"]
            return try Node([], options, without: features)
        }

        private func isRight(_ file: String, in mount: String) -> Bool {
            Files.areEqual(scratch.appending(file), mount + "/" + file)
        }

        /// Bytes of the requests that have ended, once there are any.
        private func fetched(_ node: Node) throws -> UInt64 {
            func sum() throws -> UInt64 { try node.stat().sources.reduce(0) { $0 + $1.bytes } }
            #expect(try Wait.until(.seconds(20)) { try sum() > 0 })
            return try sum()
        }

        @Test("a zstd layer is read once, for readers and for a prefetch")
        func zstdOnce() throws {
            let image = try push("app:1", megabytes: 40, by: "zstd")
            let (reading, prefetching) = (try node(), try node())
            let mount = try reading.mount(image)
            #expect(try reading.stat().images.first?.residentChunks == 0)
            for file in ["a/005", "a/020", "a/030", "a/039"] { #expect(isRight(file, in: mount)) }
            #expect(try fetched(reading) < 41 << 20)
            let reply = try prefetching.control(PrefetchReply.self, "prefetch", image)
            #expect(try fetched(prefetching) < 41 << 20)
            #expect((39 << 20..<41 << 20).contains(reply.fetchedBytes) && reply.filledChunks == reply.chunks)
        }

        @Test("a zstd layer that is too long for a reader's deadline comes before the mount")
        func zstdLong() throws {
            let node = try node()
            _ = try node.mount(try push("app:1", megabytes: 257, by: "zstd -1"))
            let image = try #require(try node.stat().images.first)
            #expect(image.residentChunks == image.chunks)
        }

        @Test("a layer is still read in parts when other images have it in other compressions")
        func recompressed() throws {
            let node = try node(without: [.hydration, .adaptiveReadAhead])
            let first = try push("first:1", megabytes: 24, by: "gzip -1")
            let early = try node.mount(first)
            let mount = try node.mount(try push("second:1", megabytes: 24, by: "gzip -9"))
            _ = try node.mount(try push("third:1", megabytes: 24, by: "zstd"))
            try node.unmount(early)
            #expect(try node.control(["image", "rm", first]).status == 0)
            #expect(isRight("a/022", in: mount))
            #expect(try fetched(node) < 8 << 20)
        }

        @Test("places that lead to other bytes cost one read of the layer, and the registry is not blamed")
        func shiftedPlaces() throws {
            let node = try node(without: [.hydration, .adaptiveReadAhead])
            let mount = try node.mount(try push("app:1", megabytes: 24, by: "gzip -1"))
            try node.killAgent()
            let path = try Command.run("find", node.stateDirectory + "/agent/content", "-name", "*.places").dropLast()
            let file = try File(path: String(path), flags: O_RDWR)
            // The lowest bit of each checkpoint's offset in the archive (docs/internals/formats/lazy.md).
            for checkpoint in 1..<UInt64(try file.bytes(at: 8, count: 1)[0]) {
                let at = 16 + 40 * checkpoint + 4
                try file.writeAll([try file.bytes(at: at, count: 1)[0] ^ 1], at: at)
            }
            try node.startAgent()
            for file in ["a/020", "a/005", "a/023", "a/011", "a/017"] { #expect(isRight(file, in: mount)) }
            #expect(try node.stat().integrity.quarantined.isEmpty)
            #expect(try Wait.until(.seconds(20)) { try fetched(node) > 24 << 20 }, "the places were not used")
            #expect(try fetched(node) < 36 << 20)
        }

        @Test("lasting damage in the registry's gzip layer fails no read of the files behind it")
        func damaged() throws {
            let node = try node()
            let mount = try node.mount(try push("app:1", megabytes: 24, by: "gzip -1"))
            let layer = try File(path: try #require(try registry.largestBlob()), flags: O_WRONLY)
            try layer.writeAll([UInt8](repeating: 0, count: 100_000), at: 6_500_000)
            #expect(!isRight("a/006", in: mount))
            for file in ["a/020", "a/012"] { #expect(isRight(file, in: mount)) }
        }

        @Test("after one wrong answer of the registry a layer is still read in parts")
        func oneWrongAnswer() throws {
            let proxy = try PythonServer.start(module: "corrupting_proxy", arguments: [registry.host])
            defer { proxy.stop() }
            _ = try push("app:1", megabytes: 24, by: "gzip -1")
            let node = try node(through: proxy.host, without: [.hydration, .adaptiveReadAhead])
            let mount = try node.mount(proxy.host + "/app:1")
            for file in ["a/020", "a/023", "a/017"] { #expect(isRight(file, in: mount)) }
            #expect(Wait.until(.seconds(30)) { proxy.log.contains("corrupted") })
            #expect(try fetched(node) < 10 << 20)
        }

        @Test("a mounted image does not depend on the blob of an unused one in its repository")
        func neighbour() throws {
            let node = try node()
            let (used, unused) = (
                try push("app:1", megabytes: 4, by: "gzip"), try push("app:2", megabytes: 4, by: "zstd")
            )
            let mount = try node.mount(used)
            try node.unmount(try node.mount(unused))
            try loseLastLayer()
            #expect(isRight("a/002", in: mount))
        }

        @Test("gc frees the layers of a pull that failed")
        func failed() throws {
            let node = try node()
            let image = try push("app:1", layers: "a b c d", megabytes: 2, by: "zstd", isIndexed: false)
            try loseLastLayer()
            #expect(try node.control(["prefetch", image]).status != 0)
            #expect(try node.control(GarbageReply.self, "gc").freedBytes >= 2 << 20)
        }

        @Test("an image that does not fit leaves room for one that does")
        func tooLarge() throws {
            let disk = try LoopFileSystem(.ext4, size: 96 << 20)
            let node = try node(on: disk)
            let large = try push(
                "large:1", layers: "a b c d e f g h i j k l", megabytes: 8, by: "zstd", isIndexed: false)
            #expect(try node.control(["prefetch", large]).status != 0)
            let small = try push("small:1", layers: "z", megabytes: 40, by: "zstd", isIndexed: false)
            #expect(isRight("z/039", in: try node.mount(small)))
        }

        @Test(
            "a full pull shares the chunks that the node has, and no damage",
            arguments: [LoopFileSystem.Kind.xfs, .btrfs])
        func shared(kind: LoopFileSystem.Kind) throws {
            let disk = try LoopFileSystem(kind, size: 1 << 30)
            let node = try node(on: disk)
            func available() throws -> Int {
                try Command.run("sync", "-f", disk.path)
                return Int(try disk.availableBytes())
            }
            let old = try push("app:1", megabytes: 48, by: "zstd", isIndexed: false)
            _ = try node.control(PrefetchReply.self, "prefetch", old)
            #expect(try Wait.until(.seconds(30)) { try node.stat().graduatedBlobs == 1 })
            let blobs = BytePath(node.stateDirectory + "/gate/blobs")
            let blob = try #require(try blobs.storedEntries().first)
            try Files.flipBit(blobs.appending(blob).appending("data").description, at: 3_000_000)
            let before: Int = try available()

            // The layer is rebuilt with one more file in front of the others.
            try Command.run(
                "sh", "-ec", "cd \(scratch.path); head -c 1234567 /dev/urandom >a/0; tar --sort=name -cf a.tar a")
            let mount = try node.mount(try push("app:2", megabytes: 0, by: "zstd", isIndexed: false))
            let isShared: Bool = try Wait.until(.seconds(60)) { try before - available() < 8 << 20 }
            #expect(isShared, "\((try? before - available()) ?? 0) bytes")
            _ = try node.control(["image", "rm", old])
            #expect(try node.control(ImagesReply.self, "images").images.count == 1)
            try node.dropCaches()
            try Command.run("diff", "-r", scratch.appending("a"), mount + "/a")
            try node.expectHealthy()
        }

        @Test("a full pull evicts a recently used image first, if it would take the disk below quota.minFree")
        func roomForPull() throws {
            let disk = try LoopFileSystem(.ext4, size: 256 << 20)
            let node = try node(on: disk)
            let old = try push("old:1", megabytes: 48, by: "zstd", isIndexed: false)
            _ = try node.control(PrefetchReply.self, "prefetch", old)
            try Command.run("fallocate", "-l", "\(try disk.availableBytes() - 56 << 20)", disk.path + "/ballast")
            let new = try push("new:1", layers: "b", megabytes: 32, by: "zstd", isIndexed: false)
            _ = try node.control(PrefetchReply.self, "prefetch", new)
            let events = node.agentLog.split(separator: "\n").compactMap { line in
                ["image removed", "layers pulled"].first { line.contains($0) }
            }
            #expect(events == ["layers pulled", "image removed", "layers pulled"])
            #expect(try disk.availableBytes() > 64 << 20)
            try node.expectHealthy()
        }

        @Test("whole layers keep to the limit for registries", arguments: [false, true])
        func limited(isIndexed: Bool) throws {
            let node = try node(["limits: {registry: 4MiB/s}"])
            let image = try push("app:1", megabytes: 12, by: "zstd", isIndexed: isIndexed)
            let reply = try node.control(PrefetchReply.self, "prefetch", image)
            #expect(reply.seconds > 2)
            #expect((11 << 20..<13 << 20).contains(reply.fetchedBytes) && reply.filledChunks == reply.chunks)
        }
    }
}
