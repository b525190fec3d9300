import ContainerTestSupport
import Containerd
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import Snapshotter
import SwiftProtobuf
import TestSupport
import Testing

extension EndToEnd {
    @Suite("A node recovers")
    struct Recovery {
        /// Overwrites the root page of a table or index with zeros, after moving the log into the file.
        private func damage(_ name: String, in database: String) throws {
            let script = """
                import sqlite3, sys
                database = sqlite3.connect(sys.argv[1])
                [(page,)] = database.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", sys.argv[2:])
                database.close()
                with open(sys.argv[1], "r+b") as file:
                    file.seek(4096 * (page - 1))
                    file.write(bytes(4096))
                """
            try Command.run("python3", "-c", script, database, name)
        }

        private func check(_ name: String, in doctor: String) throws -> DoctorCheck? {
            try JSONDecoder().decode(DoctorReply.self, from: Data(doctor.utf8)).checks.first { $0.name == name }
        }

        /// Starts chunksnap, and waits until it serves.
        private func snapshotter(of node: Node, log: String) throws -> ProcessFixture {
            let user: String = try Command.run("sh", "-c", "printf %s:%s $(id -u chunksnap) $(id -g chunkd)")
            let process = try ProcessFixture(
                [Programs.path("chunksnap"), "--state-dir", node.stateDirectory, "--run-dir", node.runDirectory]
                    + ["--user", user], logFile: node.scratch.appending(log))
            let isServing: Bool = Wait.until(.seconds(20)) { process.log.contains("serving containerd") }
            try #require(isServing, "\(process.log)")
            return process
        }

        @Test(
            "removals free the full disk of a new node, also after chunksnap was killed",
            arguments: LoopFileSystem.Kind.allCases)
        func fullDisk(kind: LoopFileSystem.Kind) async throws {
            let (images, disk) = (try Images(), try LoopFileSystem(kind, size: 256 << 20))
            var options = Node.Options()
            options.stateParent = disk.path
            let node = try Node([images.registry], options)
            var process: ProcessFixture = try snapshotter(of: node, log: "first.log")
            defer { process.stop() }
            let client = SnapshotsClient(socket: node.runDirectory + "/snapshotter.sock")
            for key in ["large", "first", "second"] { _ = try await client.prepare(.with { $0.key = key }) }
            let snapshots: String = node.stateDirectory + "/gate/snapshots"
            try Command.run("fallocate", "-l", "\(try disk.availableBytes() - 16 << 20)", snapshots + "/1/fs/log")
            try disk.fill()

            // containerd gives up at the first removal that fails, however little that one would free.
            try await client.remove(.with { $0.key = "first" })
            process.signal(SIGKILL)
            try #require(process.wait(atMost: .seconds(20)) != nil)
            try disk.fill()
            process = try snapshotter(of: node, log: "second.log")
            for snapshot in try await client.list(.init()).reversed() {
                try await client.remove(.with { $0.key = snapshot.name })
            }
            let isFree: Bool = try Wait.until(.seconds(30)) {
                // btrfs counts deleted files as free only after a commit.
                try Command.run("sync", "--file-system", disk.path)
                return try disk.availableBytes() > 64 << 20
            }
            #expect(isFree, "\(node.gateLog.suffix(2000))")
            _ = try await client.prepare(.with { $0.key = "new" })
            #expect(try await client.list(.init()).map(\.name) == ["new"])
            // A full btrfs cannot rename, so a snapshot is deleted in place after the reply.
            #expect(try Wait.until(.seconds(20)) { try Directory.names(snapshots) == ["4"] })
        }

        @Test("a damaged catalogue keeps its pins, and its mounted image stays readable")
        func catalogue() throws {
            let images = try Images()
            let node = try Node([images.registry])
            let tree: String = try images.plainTree("tree", [("a", 4 << 20)])
            try node.build(tree, to: images.reference("pinned"))
            let mount: String = try node.mount(images.reference("pinned"))
            #expect(try node.control(["pin", images.reference("pinned")]).status == 0)
            try node.killAgent()
            let database: String = node.stateDirectory + "/agent/catalogue.sqlite"
            try damage("reference", in: database)
            try node.startAgent()
            try images.compare(tree, mount)
            let image = try #require(try node.control(ImagesReply.self, "images").images.first)
            #expect(image.pinned && image.references == [images.reference("pinned")])
            #expect(try check("catalogue", in: node.control(["doctor", "-o", "json"]).text)?.status == .warn)
            try Command.run("sh", "-c", "rm \(database).damaged-*")
            #expect(try check("catalogue", in: node.control(["doctor", "-o", "json"]).text)?.status == .ok)
        }

        @Test("containers outlive a damaged ledger, and the documented steps recover from lost snapshots")
        func ledger() async throws {
            let node = try await Containers.Lazy(megabytes: 1)
            let (cluster, runtime) = (node.cluster, node.runtime)
            let database: String = cluster.path(1, "state/snapshotter/snapshots.sqlite")
            func restart(damaging name: String) throws {
                let pid = try #require(
                    pid_t(TemporaryDirectory.text(of: cluster.path(1, "snapshotter.pid")).dropLast()))
                kill(pid, SIGKILL)
                // While it holds its lock, the log is not moved into the file, and would hide the damage.
                try #require(Wait.until(.seconds(20)) { ProcessFixture.hasEnded(pid) })
                try damage(name, in: database)
                try cluster.scenario("restart-snapshotter", "1")
            }
            func expectDoctor(_ status: DoctorCheck.Status?) throws {
                var found: DoctorCheck?
                let isReported: Bool = try Wait.until(.seconds(20)) {
                    found = try check("snapshots", in: cluster.findings(1, "doctor", "-o", "json"))
                    return found?.status == status
                }
                #expect(isReported, "\(found as Any)")
            }
            try await runtime.pull(node.image.converted)
            let first: String = try await node.start("first")

            try restart(damaging: "snapshot_with_image")
            try await node.read(try await node.start("second"))
            try expectDoctor(.warn)

            let snapshots: String = cluster.path(1, "state/gate/snapshots")
            let directories: [String] = try Directory.names(snapshots)
            try restart(damaging: "snapshot")
            try expectDoctor(.fail)
            #expect(try cluster.stat(1).problems.contains { $0.code == "snapshots_damaged" })
            try await node.write(first)
            try await node.read(first)
            await #expect(throws: (any Error).self) {
                try await runtime.start("refused", of: node.image.converted, in: node.pod)
            }

            // docs/operate/storage.md, "Damaged databases".
            try await runtime.remove(node.pod)
            for image in try await runtime.imageNames() { try await runtime.removeImage(image) }
            #expect(try Directory.names(snapshots) == directories)
            try Command.run("sh", "-c", "rm \(database).damaged-*")
            try cluster.scenario("restart-snapshotter", "1")
            try expectDoctor(nil)
            #expect(try Wait.until(.seconds(20)) { try Directory.names(snapshots).isEmpty })
            let pod = try await runtime.runPod("again")
            try await runtime.pull(node.image.converted)
            let third = try await runtime.start("third", of: node.image.converted, in: pod, timeout: .seconds(15))
            try await node.read(third)
            try await runtime.remove(pod)
        }
    }
}
