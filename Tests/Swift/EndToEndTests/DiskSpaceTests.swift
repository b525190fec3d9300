import ChunkCore
import ControlAPI
import Glibc
import LinuxSystem
import TestSupport
import Testing

extension EndToEnd {
    /// Images share the disk with databases, logs and containers.
    @Suite("A disk that others need too")
    struct DiskSpace {
        private let images: Images
        private let disk: LoopFileSystem

        init() throws {
            images = try Images()
            disk = try LoopFileSystem(.ext4, size: 256 << 20)
        }

        /// A node with a complete image that is not in use, and one that is mounted and partly here. Both were last
        /// used long ago, or while the clock was ahead.
        private func node(lastUsed: Int = 1) throws -> (node: Node, tree: String, mount: String, used: Digest) {
            var options = Node.Options()
            options.stateParent = disk.path
            options.settings = ["quota: {minFree: 25}"]
            let node = try Node([images.registry], options)
            let tree = try images.plainTree("tree", [("a", 4 << 20), ("b", 4 << 20)])
            try node.build(tree, to: images.reference("used"))
            try node.build(try images.plainTree("other", [("c", 48 << 20)]), to: images.reference("unused"))
            _ = try node.control(PrefetchReply.self, "prefetch", images.reference("unused"))
            let mount = try node.mount(images.reference("used"))
            try Command.run("cmp", "-n", "4096", tree + "/a", mount + "/a")
            let used = try #require(try node.control(ImagesReply.self, "images").images.first(where: \.mounted))
            let age =
                "import sqlite3, sys; sqlite3.connect(sys.argv[1]).executescript('UPDATE image SET lastUsed = \(lastUsed)')"
            try Command.run("python3", "-c", age, node.stateDirectory + "/agent/catalogue.sqlite")
            return (node, tree, mount, used.manifestDigest)
        }

        private func left(_ node: Node) throws -> [Digest] {
            try node.control(ImagesReply.self, "images").images.map(\.manifestDigest)
        }

        @Test(
            "unused images are removed before the disk is full; images in use stay and are read",
            arguments: [1, 5_000_000_000])
        func minFree(lastUsed: Int) throws {
            let (node, tree, mount, used) = try node(lastUsed: lastUsed)
            #expect(try left(node).count == 2)
            let room = try disk.availableBytes()
            try Command.run("fallocate", "-l", "\(room - 50 << 20)", disk.path + "/ballast")
            #expect(try Wait.until(.seconds(30)) { try left(node) == [used] }, "\(node.agentLog.suffix(3000))")
            #expect(try Wait.until(.seconds(30)) { try disk.availableBytes() > 80 << 20 }, "no room was made")
            try images.compare(tree, mount)

            // Less than there should be, and nothing left to remove: said once, and reads go on.
            let rest = try disk.availableBytes()
            try Command.run("fallocate", "-l", "\(rest - 40 << 20)", disk.path + "/more")
            #expect(Wait.until(.seconds(60)) { node.agentLog.contains("no image can be removed") })
            #expect(try left(node) == [used])
            try images.compare(tree, mount)
            try node.expectHealthy()
        }

        @Test("an image that was just unmounted is removed if that restores quota.minFree")
        func justUnmounted() throws {
            let (node, tree, mount, used) = try node()
            let volume = try node.mount(images.reference("unused"))
            try leave(percent: 18)
            try #require(Wait.until(.seconds(60)) { node.agentLog.contains("no image can be removed") })
            try node.unmount(volume)
            #expect(try Wait.until(.seconds(20)) { try left(node) == [used] }, "\(node.agentLog.suffix(3000))")
            try images.compare(tree, mount)
        }

        /// Takes space until this percentage of the disk is free.
        private func leave(percent: UInt64) throws {
            let space: FileSystemSpace = try FileSystemSpace(at: disk.path)
            try Command.run("fallocate", "-l", "\(space.free - space.total / 100 * percent)", disk.path + "/ballast")
        }

        @Test("eviction begins above quota.minFree, without an alarm if it finds nothing")
        func early() throws {
            let (node, tree, mount, used) = try node()
            try images.compare(tree, mount)
            try leave(percent: 28)
            #expect(try Wait.until(.seconds(30)) { try left(node) == [used] }, "\(node.agentLog.suffix(3000))")
            // The image's 48 MiB are free only when every process has closed its file.
            try #require(
                try Wait.until(.seconds(30)) {
                    let space = try FileSystemSpace(at: disk.path)
                    return space.free > space.total / 100 * 28 + 40 << 20
                }, "no room was made")
            try Command.run("sh", "-ec", "cd \(disk.path); sync -f .; mv ballast first")
            try leave(percent: 28)
            try node.build(try images.plainTree("new", [("d", 1 << 20)]), to: images.reference("new"))
            _ = try node.control(PrefetchReply.self, "prefetch", images.reference("new"))
            // Time matters: two checks of the disk must pass.
            sleep(5)
            #expect(try left(node).count == 2 && !node.agentLog.contains("no image can be removed"))
        }

        @Test("room is made before a download, although enough is free now", arguments: ["prefetch", "hydration"])
        func beforeDownload(kind: String) throws {
            let (node, _, _, used) = try node()
            let unused: [Digest] = try left(node).filter { $0 != used }
            try node.build(try images.plainTree("new", [("d", 40 << 20)]), to: images.reference("new"))
            try leave(percent: 42)
            // The download cannot have taken the space by the end of the wait.
            try #require(try node.control(["limits", "--prefetch", "64KiB/s"]).status == 0)
            let command: [String] = [
                Programs.path("chunkctl"), "prefetch", images.reference("new"), "--config", node.configFile,
            ]
            let prefetch: ProcessFixture? =
                kind == "prefetch" ? try ProcessFixture(command, logFile: node.scratch.appending("prefetch.log")) : nil
            defer { withExtendedLifetime(prefetch) {} }
            if prefetch == nil { _ = try node.mount(images.reference("new")) }
            #expect(try Wait.until(.seconds(30)) { try !left(node).contains(unused[0]) }, "\(prefetch?.log ?? "")")
        }

        @Test(
            "hydration leaves most of a slow disk's bandwidth to another writer, or if its rate is set",
            .enabled(if: Directory.exists("/sys/fs/cgroup/blkio"), "the disk is throttled with cgroup v1"),
            .serialized, arguments: [false, true])
        func slowDisk(isRateSet: Bool) throws {
            let (bandwidth, slow): (Int, LoopFileSystem) = (125_000_000, try LoopFileSystem(.ext4, size: 2 << 30))
            let group: String = "/sys/fs/cgroup/blkio/chunkd-slow-\(getpid())"
            try Directory.create(group, mode: 0o755)
            defer { _ = Wait.until(.seconds(20)) { rmdir(group) == 0 } }
            var options = Node.Options()
            options.stateParent = slow.path
            if isRateSet { options.agentEnvironment["CHUNKD_HYDRATE_RATE"] = "100MiB/s" }
            let node = try Node([images.registry], options)
            try Command.run(
                "sh", "-ec",
                "cd \(group); echo $(mountpoint -d \(slow.path)) \(bandwidth) >blkio.throttle.write_bps_device; "
                    + "echo \(try #require(node.gateChildPid)) >cgroup.procs")
            let tree = try images.scratch.makeDirectory("large")
            try Command.run("sh", "-c", "yes $(seq 999) | head -c 700M >\(tree)/file")
            try node.build(tree, to: images.reference("large"))
            let log = try File(path: slow.path + "/neighbor", flags: O_WRONLY | O_CREAT)
            let isOver = Monitor(isRateSet)
            let neighbor = try LinuxSystem.Thread.start("neighbor") {
                let record = [UInt8](repeating: 1, count: 1 << 20)
                while !isOver.withLock({ $0 }), (try? log.writeAll(record, at: 0)) != nil, (try? log.dataSync()) != nil
                {
                    usleep(10_000)  // The neighbor leaves some of the disk unused.
                }
            }
            defer {
                isOver.withLock { $0 = true }
                neighbor.join()
            }
            _ = try node.mount(images.reference("large"))
            /// The bytes that were found, which a late check makes more, and the time before that check.
            func wait(forMebibytes count: Int) throws -> (bytes: Int, time: Monotonic) {
                var bytes: Int = 0
                var time: Monotonic = .now
                let isReached: Bool = try Wait.until(.seconds(120)) {
                    time = .now
                    bytes = Int(try node.stat().cacheBytes)
                    return bytes >= count << 20
                }
                try #require(isReached)
                return (bytes, time)
            }
            // The first seconds are not limited, since the disk has not been measured yet.
            let (start, end) = (try wait(forMebibytes: 350), try wait(forMebibytes: 650))
            let milliseconds: Int = Monotonic.now.milliseconds(since: start.time)
            let share: Double = Double(end.bytes - start.bytes) * 1000 / Double(milliseconds * bandwidth)
            print("hydration took \(Int(share * 100)) % of the disk's bandwidth")
            #expect(share < 0.35)
            try node.expectHealthy()
        }

        @Test("a state directory below a symbolic link is like any other")
        func linkedDisk() throws {
            let (place, link) = (try ScratchDirectory("link"), "disk")
            try retrying("symlink") { symlink(disk.path, place.appending(link)) }
            var options = Node.Options()
            options.stateParent = place.appending(link)
            let node = try Node([images.registry], options)
            let tree = try images.plainTree("tree", [("a", 1 << 20)])
            try node.build(tree, to: images.reference("linked"))
            for _ in 1...2 { try images.compare(tree, try node.mount(images.reference("linked"))) }
            try node.expectHealthy()
        }

        @Test("gc removes unused images, although the cache is smaller than its quota")
        func gcBelowTheQuota() throws {
            var options = Node.Options()
            options.settings = ["quota: {highWater: 10GiB}"]
            let node = try Node([images.registry], options)
            try node.build(try images.plainTree("other", [("c", 1 << 20)]), to: images.reference("unused"))
            _ = try node.control(PrefetchReply.self, "prefetch", images.reference("unused"))
            let removed = try node.control(GarbageReply.self, "gc").removed
            #expect(removed.count == 1 && removed.allSatisfy { $0.freedBytes > 1 << 20 })
            #expect(try left(node) == [])
        }

        @Test("chunkd starts on a disk without a free block, and makes room")
        func startWithoutSpace() throws {
            let (node, tree, mount, used) = try node()
            try node.killAgent()
            // To the last block, those for root included.
            try disk.fill()
            try node.startAgent()
            #expect(Wait.until(.seconds(30)) { node.agentLog.contains("the disk is full") })
            #expect(try Wait.until(.seconds(30)) { try left(node) == [used] }, "\(node.agentLog.suffix(3000))")
            #expect(Wait.until(.seconds(30)) { Files.areEqual(tree + "/b", mount + "/b") }, "no recovery")
            try images.compare(tree, mount)
            try node.expectHealthy()
        }

        @Test("damaged chunks that are not read are found and replaced, also in a complete image")
        func scrub() throws {
            var options = Node.Options()
            options.settings = ["scrub: {rate: unlimited, interval: 1s}"]
            let node = try Node([images.registry], options)
            let tree = try images.plainTree("tree", [("a", 6_000_000)])
            try node.build(tree, to: images.reference("rotten"))
            _ = try node.control(PrefetchReply.self, "prefetch", images.reference("rotten"))
            #expect(try Wait.until(.seconds(20)) { try node.stat().graduatedBlobs == 1 })
            let mount = try node.mount(images.reference("rotten"))
            try images.compare(tree, mount)

            let blobs = BytePath(node.stateDirectory + "/gate/blobs")
            let blob = try #require(try blobs.storedEntries().first)
            try Files.flipBit(blobs.appending(blob).appending("data").description, at: 3_000_000)
            #expect(try Wait.until(.seconds(30)) { try node.stat().integrity.verifyFailures == 1 })
            #expect(try Wait.until(.seconds(30)) { try node.stat().graduatedBlobs == 1 }, "it was not replaced")
            try images.compare(tree, mount)
            #expect(try node.control(VerifyReply.self, "verify", images.reference("rotten")).badChunks == 0)
            #expect(try Wait.until(.seconds(30)) { try node.stat().scrub?.lastPassSecondsAgo != nil })
            try node.expectHealthy()
        }
    }
}
