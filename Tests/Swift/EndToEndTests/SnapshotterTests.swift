import ContainerTestSupport
import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import OCISpec
import TestSupport
import Testing

extension EndToEnd.Containers {
    /// A chunkd image on a node of its own whose containerd pulls and runs with chunkd's snapshotter.
    struct Lazy {
        let cluster: Cluster
        let image: ContainerImage
        let runtime: ContainerRuntime
        let pod: ContainerRuntime.Pod
        /// Snapshots when the image had not been pulled.
        let before: Set<String>

        init(megabytes: Int) async throws {
            cluster = try Cluster(nodes: 1, settings: ["snapshotter: {enabled: true}"])
            image = try cluster.makeContainerImage("app", megabytes: megabytes)
            runtime = try cluster.startContainerd(1, snapshotter: "chunkd")
            pod = try await runtime.runPod("pod")
            before = try cluster.snapshots(1, of: "chunkd")
        }

        func read(_ container: String, location: SourceLocation = #_sourceLocation) async throws {
            try await EndToEnd.Containers.expectFiles(of: image, in: container, runtime, location: location)
        }
        func write(_ container: String) async throws {
            try await EndToEnd.Containers.expectWrite(in: container, runtime)
        }
        func start(_ name: String) async throws -> String {
            let container = try await runtime.start(
                name, of: image.converted, in: pod, timeout: .seconds(15))
            try cluster.expectGreeting(of: name)
            return container
        }
        /// Chunks' bytes that chunkd has from anywhere.
        func fetched() throws -> UInt64 { try cluster.stat(1).sources.reduce(0) { $0 + $1.bytes } }
    }

    @Suite("A chunkd image on chunkd's snapshotter")
    struct ChunkdImages {
        @Test("a pull downloads manifest and config, a container runs while chunks arrive, removal frees all")
        func lazily() async throws {
            let node = try await Lazy(megabytes: 24)
            let (cluster, runtime) = (node.cluster, node.runtime)
            let empty = try cluster.stored(1)
            try cluster.limitBackground(to: "64KiB/s")
            try await runtime.pull(node.image.converted)
            let container = try await node.start("first")
            #expect(try node.fetched() < 8 << 20, "a shell was started, and most of the image fetched")
            try cluster.limitBackground(to: "none")

            // The registry's word for it: containerd took the config, and no layer.
            let manifest = try JSONDecoder().decode(
                Manifest.self, from: Data(try cluster.manifest(of: node.image.converted).utf8))
            let downloads = cluster.downloads(of: node.image.repository + "-chunkd")
            let byContainerd = Set(downloads.filter(\.isContainerd).map(\.name))
            let layers = Set(manifest.layers.map { "\($0.digest)" })
            #expect(byContainerd.contains("\(manifest.config.digest)"))
            #expect(byContainerd.isDisjoint(with: layers), "containerd downloaded layers")
            #expect(!layers.isDisjoint(with: downloads.filter { !$0.isContainerd }.map(\.name)))

            try await node.read(container)
            try await node.write(container)
            #expect(try Wait.until(.seconds(20)) { try node.fetched() > 24 << 20 })
            // Its writes do not change the image: another container sees the original files.
            let other = try await node.start("second")
            try await node.write(other)
            try await node.read(other)
            #expect(try cluster.stat(1).integrity.mismatches == 0)

            for id in [container, other] { try await runtime.remove(container: id) }
            try await runtime.removeImage(node.image.converted)
            try EndToEnd.Containers().expectOnly(node.before, cluster, "chunkd")
            let isUnmounted = try Wait.until(.seconds(20)) { try cluster.images(1).allSatisfy { !$0.mounted } }
            #expect(isUnmounted, "chunkd still has it mounted")
            try cluster.exec(1, "gc")
            // chunkgate deletes removed snapshots in the background.
            #expect(try Wait.until(.seconds(20)) { try cluster.stored(1) < empty + 2 << 20 })
            try await runtime.remove(node.pod)
        }

        @Test("ctr runs a container of an image that the CRI pulled")
        func ctr() async throws {
            let node = try await Lazy(megabytes: 4)
            try await node.runtime.pull(node.image.converted)
            let text = try node.cluster.ctr(
                1, "run", "--rm", "--net-host", "--snapshotter", "chunkd", node.image.converted, "chunkd-\(getpid())",
                "/bin/sh", "-c", "find /data -type f | sort | xargs sha256sum")
            #expect(text == node.image.sums)
        }

        @Test(
            "an image stays mounted while containerd has it, in spite of umount and gc, and goes when containerd removes it"
        )
        func unmountUnderContainer() async throws {
            let node = try await Lazy(megabytes: 8)
            let (cluster, runtime) = (node.cluster, node.runtime)
            try await runtime.pull(node.image.converted)
            let container = try await node.start("first")
            try cluster.mount(1, node.image.converted)
            let said = try cluster.exec(1, "umount", cluster.path(1, "mnt"))
            #expect(said.contains("stays mounted for others"))
            let manifest = try #require(try cluster.images(1).first?.manifestDigest)
            let answer = try cluster.exec(
                1, "--", "curl", "-s", "--unix-socket", cluster.path(1, "run/control.sock"), "-d",
                #"{"manifestDigest":"\#(manifest)"}"#, "http://chunkd/v1/umounts")
            #expect(answer.contains(#""released":false"#), "\(answer)")
            try cluster.exec(1, "gc")
            #expect(try cluster.images(1).map(\.mounted) == [true])
            try cluster.scenario("restart", "1")
            try await node.read(container)

            // Without a container as well: the next one starts at once.
            try await runtime.remove(container: container)
            try cluster.exec(1, "gc")
            #expect(try cluster.images(1).map(\.mounted) == [true])
            let other = try await node.start("second")
            try await node.read(other)
            try await runtime.remove(container: other)
            try await runtime.removeImage(node.image.converted)
            try EndToEnd.Containers().expectOnly(node.before, cluster, "chunkd")
            let isGone = try Wait.until(.seconds(20)) { try cluster.images(1).isEmpty }
            #expect(isGone, "it still takes the disk")
            try await runtime.remove(node.pod)
        }

        @Test("while chunkd is away, images that are here and ordinary ones are pulled and run")
        func withoutChunkd() async throws {
            let node = try await Lazy(megabytes: 4)
            let (cluster, runtime) = (node.cluster, node.runtime)
            try await runtime.pull(node.image.converted)
            let first = try await node.start("first")
            try await node.read(first)
            try await EndToEnd.Containers.readProgram(in: first, runtime)
            try cluster.scenario("kill", "1")
            // Everything that it reads is resident: no process has to bring its bytes.
            try await node.read(try await node.start("second"))
            try await runtime.pull(node.image.oci)
            let oci = try await runtime.start("third", of: node.image.oci, in: node.pod)
            try await node.read(oci)
            try cluster.scenario("restart", "1")
            #expect(try cluster.images(1).map(\.mounted) == [true])
            try await runtime.remove(node.pod)
        }

        @Test("after a power cut a node whose every container is on chunkd's snapshots starts chunkd's own by itself")
        func aNodeComesBack() async throws {
            let node = try await Lazy(megabytes: 4)
            let cluster = node.cluster
            try await node.runtime.pull(node.image.converted)
            try await node.read(try await node.start("first"))
            try cluster.script("containerd", ["stop", "1"])
            try cluster.scenario("reboot", "1")
            // chunkd itself may be such a container: an OCI image, on a node without chunkd.
            let runtime = try cluster.startContainerd(1, snapshotter: "chunkd")
            let pod = try await runtime.runPod("agent")
            try await runtime.pull(node.image.oci)
            let agent = try await runtime.start("agent", of: node.image.oci, in: pod)
            try await EndToEnd.Containers.expectFiles(of: node.image, in: agent, runtime)
            // It serves the node, and what was there before runs again.
            try cluster.scenario("restart", "1")
            let other = try await runtime.start("second", of: node.image.converted, in: pod, timeout: .seconds(15))
            try await EndToEnd.Containers.expectFiles(of: node.image, in: other, runtime)
            #expect(try cluster.stat(1).integrity.integrityGap == false)
            try await runtime.remove(pod)
        }

        /// The process that is ended and started again while a container runs.
        enum Restart: String, CaseIterable, Sendable {
            case containerd, chunkd, chunkdKilled, chunksnap, chunksnapKilled, chunkdAndContainerd

            /// Together they kill each of the three programs.
            static let sample: [Restart] = [.chunksnapKilled, .chunkdAndContainerd]
            static let others: [Restart] = allCases.filter { !sample.contains($0) }
        }

        @Test("containers run on over the other kinds of restart", arguments: Restart.others)
        func otherRestarts(of what: Restart) async throws {
            try await restarts(of: what)
        }

        @Test(
            "containers run on over restarts, read what had not been fetched, and new ones start",
            arguments: Restart.sample)
        func restarts(of what: Restart) async throws {
            let node = try await Lazy(megabytes: 12)
            let (cluster, runtime) = (node.cluster, node.runtime)
            try cluster.limitBackground(to: "64KiB/s")
            try await runtime.pull(node.image.converted)
            let container = try await node.start("first")
            try cluster.pauseRegistry()
            try cluster.limitBackground(to: "none")
            switch what {
            case .containerd: try cluster.restartContainerd(1, signal: "KILL")
            case .chunkd: try cluster.scenario("restart", "1")
            case .chunkdKilled:
                try cluster.scenario("kill", "1")
                // Resident chunks are read without chunkd.
                let greeting = try await runtime.exec(container, "/bin/sh", "-c", "echo here")
                #expect(greeting == .init(status: 0, text: "here\n"))
                try cluster.scenario("restart", "1")
            case .chunksnap: try cluster.scenario("restart-snapshotter", "1")
            case .chunksnapKilled: try cluster.scenario("restart-snapshotter", "1", "KILL")
            case .chunkdAndContainerd:
                try cluster.scenario("kill", "1")
                try cluster.restartContainerd(1, signal: "KILL")
                try cluster.scenario("restart", "1")
            }
            #expect(try await runtime.state(container).isRunning)
            try cluster.releaseRegistry()
            try await node.read(container)
            try await node.write(container)
            let other = try await node.start("second")
            try await node.write(other)
            for id in [container, other] { try await runtime.remove(container: id) }
            try await runtime.removeImage(node.image.converted)
            try EndToEnd.Containers().expectOnly(node.before, cluster, "chunkd")
            try await runtime.remove(node.pod)
        }
    }
}
