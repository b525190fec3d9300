import ContainerTestSupport
import ControlAPI
import Glibc
import TestSupport
import Testing

extension EndToEnd.Containers {
    /// docs/install/kubernetes.md: overlayfs for all pods but those of a class.
    @Suite("chunkd as a runtime class")
    struct RuntimeClass {
        /// Debian 12 has 1.6, in which a runtime has no snapshotter of its own.
        private static func hasSnapshotters() throws -> Bool {
            let version = try Command.run("containerd", "--version")
            return !version.contains(" 1.6.")
        }

        @Test("pods of the class run on chunkd's images; all others start without any process of chunkd")
        func othersDoNotNeedChunkd() async throws {
            let cluster = try Cluster(nodes: 1, settings: ["snapshotter: {enabled: true}"])
            let image = try cluster.makeContainerImage("app", megabytes: 8)
            let runtime = try cluster.startContainerd(1, snapshotter: "overlayfs")
            let pod = try await runtime.runPod("lazy", handler: "chunkd")
            try await runtime.pull(image.oci, for: pod)
            let oci = try await runtime.start("ordinary", of: image.oci, in: pod)
            try await EndToEnd.Containers.expectFiles(of: image, in: oci, runtime)
            if try Self.hasSnapshotters() {
                try await runtime.pull(image.converted, for: pod)
                let lazy = try await runtime.start("lazy", of: image.converted, in: pod)
                try cluster.expectGreeting(of: "lazy")
                let mounted = try cluster.images(1).filter(\.mounted).flatMap(\.references)
                #expect(mounted.sorted() == [image.oci, image.converted].sorted())
                try await EndToEnd.Containers.expectFiles(of: image, in: lazy, runtime)
            }

            try cluster.scenario("kill", "1")
            let snapshotter = try #require(
                pid_t(TemporaryDirectory.text(of: cluster.path(1, "snapshotter.pid")).filter(\.isNumber)))
            kill(snapshotter, SIGKILL)
            let system = try await runtime.runPod("system")
            try await runtime.pull(image.oci, for: system)
            let other = try await runtime.start("other", of: image.oci, in: system)
            try await EndToEnd.Containers.expectFiles(of: image, in: other, runtime)
            try cluster.scenario("restart-snapshotter", "1")
            try cluster.scenario("restart", "1")
            for pod in [pod, system] { try await runtime.remove(pod) }
        }
    }
}
