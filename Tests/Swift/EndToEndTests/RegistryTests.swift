import ControlAPI
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    @Suite("Several registries: one in trouble harms no image of another")
    struct Registries {
        /// The trouble that a registry makes for its clients.
        enum Trouble: String, CaseIterable {
            case silent, gone, refusing
            /// 10 KB/s per connection.
            case slow
        }

        /// A registry over plain HTTP, behind nginx, which can be told to be slow or to refuse what is in blobs.
        private final class Front {
            let registry: RegistryFixture
            let host: String
            private let port: UInt16
            private var nginx: NginxFixture?

            init() throws {
                registry = try RegistryFixture.start()
                port = try Ports.free()
                host = "127.0.0.1:\(port)"
                try serve("")
            }

            func begin(_ trouble: Trouble) throws {
                switch trouble {
                case .silent: registry.pause()
                case .gone: nginx?.stop()
                case .refusing: try serve("location ~ /blobs/ { return 403; }")
                case .slow: try serve("location ~ /blobs/ { limit_rate 10k; proxy_pass http://\(registry.host); }")
                }
            }

            func end(_ trouble: Trouble) throws {
                if trouble == .silent { registry.resume() } else { try serve("") }
            }

            private func serve(_ blobs: String) throws {
                nginx?.stop()
                nginx = try NginxFixture(
                    port: port,
                    servers: """
                        server { listen 127.0.0.1:\(port); \(blobs) location / { proxy_pass http://\(registry.host); } }
                        """)
            }
        }

        @Test("reads from a healthy registry go on, shared files included", arguments: Trouble.allCases)
        func oneInTrouble(_ trouble: Trouble) throws {
            let images = try Images()
            let front = try Front()
            var options = Node.Options()
            options.plainRegistries = [front.host, front.registry.host]
            let node = try Node([images.registry], options)
            let shared = ("shared", 4 << 20)
            let ill = try images.plainTree("ill", [shared, ("own", 16 << 20)])
            let well = try images.plainTree("well", [shared, ("own", 12 << 20)])
            try node.build(ill, to: "\(front.registry.host)/test/ill:1")
            try node.build(well, to: images.reference("well"))
            let illMount = try node.mount("\(front.host)/test/ill:1")
            let wellMount = try node.mount(images.reference("well"))
            try front.begin(trouble)

            // More than there are places for readers, of what both images have and of what only one has.
            let own = try Readers(illMount + "/own", offsets: Readers.spread(16, over: 16 << 20))
            let both = try Readers(illMount + "/shared", offsets: Readers.spread(4, over: 4 << 20))
            if trouble == .silent || trouble == .slow {
                #expect(try Wait.until(.seconds(10)) { try node.stat().reads.blockedReaders >= 12 })
            }
            let start = ContinuousClock.now
            for name in ["/shared", "/own"] { #expect(Files.areEqual(well + name, wellMount + name)) }
            let took = ContinuousClock.now - start
            #expect(took < .seconds(15), "16 MiB of a healthy registry took \(took)")
            // Chunks that were fetched for one image serve the other, whose registry gives nothing.
            let expected = try Readers.expected(ill + "/shared", offsets: both.offsets)
            if trouble == .silent || trouble == .slow {
                #expect(try #require(both.wait(.seconds(10))) == expected)
            }
            #expect(own.done < 16 || trouble == .gone || trouble == .refusing)
            try images.compare(well, wellMount)
            try front.end(trouble)
            #expect(own.wait(.seconds(60)) != nil)
            try node.expectHealthy()
        }

        @Test("a bucket is asked before the registry, for what it has and while it is well")
        func bucket() throws {
            let images = try Images()
            let files = try ScratchDirectory("bucket")
            let port = try Ports.free()
            let nginx = try NginxFixture(
                port: port, servers: "server { listen 127.0.0.1:\(port); location /data/ { alias \(files.path)/; } }")
            var options = Node.Options()
            options.settings = ["fetch: {stores: [\"http://127.0.0.1:\(port)/data\"]}"]
            let node = try Node([images.registry], options)
            let tree = try images.plainTree("tree", [("file", 16 << 20)])
            let other = try images.plainTree("other", [("data", 17 << 20)])
            // The same image in both places: its digests are the same.
            try node.build(tree, to: "oci:\(files.path):1")
            try node.build(tree, to: images.reference("app"))
            try node.build(other, to: images.reference("other"))
            func bytes(_ source: String) throws -> UInt64 {
                try node.stat().sources.filter { $0.source.hasPrefix(source) }.reduce(0) { $0 + $1.bytes }
            }
            let mount = try node.mount(images.reference("app"))
            #expect(Files.areEqual(tree + "/file", mount + "/file"))
            try node.waitUntilCounted()
            #expect(try bytes("store/127.0.0.1:\(port)") >= 16 << 20 && bytes("registry") == 0)

            // The bucket is asked once for a blob that it lacks.
            let second = try node.mount(images.reference("other"))
            #expect(Files.areEqual(other + "/data", second + "/data"))
            try node.waitUntilCounted()
            #expect(try bytes("registry") >= 16 << 20)
            let missed = nginx.accessLog.split(separator: "\n").count { $0.contains("\" 404 ") }
            #expect((1...8).contains(missed), "\(missed) requests for what is not there")

            nginx.stop()
            let third = try images.plainTree("third", [("more", 9 << 20)])
            try node.build(third, to: images.reference("third"))
            let last = try node.mount(images.reference("third"))
            #expect(Files.areEqual(third + "/more", last + "/more"))
            try node.expectHealthy()
        }

        @Test("a second name that stops working takes nothing from the first, also after a restart")
        func twoNames() throws {
            let images = try Images()
            let second = try RegistryFixture.start()
            var options = Node.Options()
            options.plainRegistries = [second.host]
            let node = try Node([images.registry], options, without: [.hydration, .readAhead])
            let tree = try images.plainTree("tree", [("file", 16 << 20)])
            try node.build(tree, to: images.reference("app"))
            try node.build(tree, to: "\(second.host)/copy/app:1")
            let mount = try node.mount(images.reference("app"))
            _ = try node.mount("\(second.host)/copy/app:1")
            func read(_ part: Range<Int>) throws {
                let offsets = Readers.spread(8, over: part.count << 20).map { $0 + UInt64(part.lowerBound << 20) }
                let outcomes = try #require(try Readers(mount + "/file", offsets: offsets).wait(.seconds(25)))
                #expect(try outcomes == Readers.expected(tree + "/file", offsets: offsets))
            }
            // Deleted there: what is left of the repository answers 404.
            try Command.run("rm", "-rf", second.dataDirectory + "/docker/registry/v2/repositories/copy")
            try read(0..<4)
            second.stop()
            try read(4..<8)
            try node.killAgent()
            try node.startAgent()
            try read(8..<12)
            try node.expectHealthy()
        }

        @Test("an image that is mounted while the gate is replaced is served (SIGHUP)")
        func mountWhileReplaced() throws {
            let images = try Images()
            let node = try Node([images.registry])
            let tree = try images.plainTree("tree", [("file", 8 << 20)])
            try node.build(tree, to: images.reference("app"))
            let target = try node.scratch.makeDirectory("late")
            images.registry.pause()
            let mounting = try ProcessFixture(
                [Programs.path("chunkctl"), "mount", images.reference("app"), target, "--config", node.configFile],
                logFile: node.scratch.appending("mount.log"))
            defer { try? Mount.unmount(target, lazily: true) }
            let child = try #require(node.gateChildPid)
            kill(node.gatePid, SIGHUP)
            #expect(Wait.until(.seconds(20)) { node.gateChildPid.map { $0 != child } ?? false })
            #expect(try Wait.until(.seconds(20)) { try node.stat().gateConnected })
            images.registry.resume()
            #expect(mounting.wait(atMost: .seconds(60)) == 0, "\(mounting.log)")
            #expect(Files.areEqual(tree + "/file", target + "/file"))
            // And one that begins while there is no gate.
            let next = try #require(node.gateChildPid)
            try node.unmount(target)
            kill(next, SIGKILL)
            let again = try node.mount(images.reference("app"))
            #expect(Files.areEqual(tree + "/file", again + "/file"))
        }
    }
}
