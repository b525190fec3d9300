import ContainerTestSupport
import ControlAPI
import TestSupport
import Testing

extension EndToEnd.Containers {
    @Suite("Containers of ordinary images that have no index")
    struct FullPulls {
        @Test("three nodes that pull one at once cost the registry about one copy, mount it, and run it")
        func together() async throws {
            let cluster = try Cluster(nodes: 3, settings: ["snapshotter: {enabled: true}"])
            let image = try cluster.makeContainerImage("app", megabytes: 64)
            func sent() -> Int { cluster.downloads(of: image.repository).reduce(0) { $0 + $1.bytes } }
            let runtimes = try (1...3).map { try cluster.startContainerd($0, snapshotter: "chunkd") }
            let before = sent()
            try await withThrowingTaskGroup(of: Void.self) { group in
                for runtime in runtimes { group.addTask { _ = try await runtime.pull(image.oci) } }
                try await group.waitForAll()
            }
            let ratio = Double(sent() - before) / Double(64 << 20)
            print("bytes from the registry ÷ bytes of one node: \(ratio)")
            #expect(ratio < 1.5)
            // Manifest and config.
            #expect(cluster.downloads(of: image.repository).count { $0.isContainerd } <= 9, "containerd took layers")
            for (number, runtime) in runtimes.enumerated() {
                #expect(try cluster.images(number + 1).contains { $0.references == [image.oci] && $0.mounted })
                let pod = try await runtime.runPod("pod-\(number)")
                let container = try await runtime.start("c\(number)", of: image.oci, in: pod)
                try await EndToEnd.Containers.expectFiles(of: image, in: container, runtime)
                try await EndToEnd.Containers.expectWrite(in: container, runtime)
                try await runtime.remove(container: container)
                try await runtime.remove(pod)
            }
        }

        @Test("nodes give each other the chunks of a layer, whether its image came as it is or was built")
        func bothForms() throws {
            let cluster = try Cluster(nodes: 3)
            let image = try cluster.makeContainerImage("app", megabytes: 16)
            try cluster.exec(1, "prefetch", image.oci)
            func fetch(_ reference: String, on node: Int, from holder: Int) throws {
                let blobs = try cluster.stat(holder).images.flatMap(\.blobs).count
                try cluster.expectKnown(blobs: blobs, of: holder, to: node)
                try cluster.exec(node, "prefetch", reference)
                try cluster.expectFromPeers(atLeast: 16 << 20, on: node)
                #expect(try cluster.stat(node).bytes(from: "registry") == 0)
            }
            try fetch(image.converted, on: 2, from: 1)
            try cluster.scenario("kill", "1")
            try cluster.index(image.oci, on: 2)
            try fetch(image.oci, on: 3, from: 2)
        }

        @Test("a node gives a layer to peers of each private image that has it, whichever came first or has gone")
        func privateForms() throws {
            let cluster = try Cluster(nodes: 2, hasPrivateRegistry: true)
            let image = try cluster.makeContainerImage("app", megabytes: 16)
            for reference in [image.oci, image.converted] { try cluster.exec(1, "prefetch", reference) }
            try cluster.exec(1, "image", "rm", image.oci)
            let blobs = try cluster.stat(1).images.flatMap(\.blobs).count
            try cluster.expectKnown(blobs: blobs, of: 1, to: 2)
            try cluster.exec(2, "prefetch", image.converted)
            try cluster.expectFromPeers(atLeast: 16 << 20, on: 2)
        }

        @Test("a pull that takes longer than one progress interval is waited for")
        func slowly() async throws {
            let cluster = try Cluster(nodes: 1, settings: ["snapshotter: {enabled: true}"])
            let image = try cluster.makeContainerImage("app", megabytes: 4)
            let runtime = try cluster.startContainerd(1, snapshotter: "chunkd")
            // 5 MB take more than the 20 s of the interval.
            try cluster.scenario("rate", "registry", "1500kbit")
            try await runtime.pull(image.oci)
            #expect(try cluster.metric(1, "chunkd_container_images_total", ["result": "pulling"]) >= 1)
            #expect(cluster.downloads(of: image.repository).count { $0.isContainerd } <= 3, "containerd took layers")
            #expect(try cluster.images(1).first?.mounted == true)
        }
    }

    @Suite("Containers of ordinary images that have an index")
    struct IndexedImages {
        private let cluster: Cluster
        private let image: ContainerImage
        private let runtime: ContainerRuntime
        private let pod: ContainerRuntime.Pod
        private let before: Set<String>

        init() async throws {
            cluster = try Cluster(nodes: 1, settings: ["snapshotter: {enabled: true}"])
            image = try cluster.makeContainerImage("app", megabytes: 24)
            try cluster.index(image.oci)
            runtime = try cluster.startContainerd(1, snapshotter: "chunkd")
            pod = try await runtime.runPod("pod")
            before = try cluster.snapshots(1, of: "chunkd")
        }

        private func start(_ name: String, of image: String) async throws -> String {
            let container = try await runtime.start(name, of: image, in: pod, timeout: .seconds(15))
            try cluster.expectGreeting(of: name)
            return container
        }

        private func expectFiles(
            _ sums: String, in container: String, location: SourceLocation = #_sourceLocation
        ) async throws {
            let found = try await runtime.exec(
                container, "/bin/sh", "-c", "find /data -type f | sort | xargs sha256sum")
            #expect(found == .init(status: 0, text: sums), sourceLocation: location)
        }

        /// Waits until chunkd has so many images.
        private func expectImages(_ count: Int, location: SourceLocation = #_sourceLocation) throws {
            var images: [ImageSummary] = []
            let isReached = try Wait.until(.seconds(20)) {
                images = try cluster.images(1)
                return images.count == count
            }
            #expect(isReached, "chunkd has \(images)", sourceLocation: location)
        }

        @Test("a container starts before the layers have come, and reads and writes what it should")
        func lazily() async throws {
            try cluster.limitBackground(to: "64KiB/s")
            try await runtime.pull(image.oci)
            let container = try await start("first", of: image.oci)
            let fetched = try cluster.stat(1).sources.reduce(0) { $0 + $1.bytes }
            #expect(fetched < 8 << 20, "a shell was started, and \(fetched) bytes fetched")
            try cluster.limitBackground(to: "none")
            // Manifest and config.
            #expect(cluster.downloads(of: image.repository).count { $0.isContainerd } <= 3, "containerd took layers")
            try await expectFiles(image.sums, in: container)
            try await EndToEnd.Containers.expectWrite(in: container, runtime)
            let other = try await start("second", of: image.oci)
            try await EndToEnd.Containers.expectWrite(in: other, runtime)
            try await expectFiles(image.sums, in: other)

            for id in [container, other] { try await runtime.remove(container: id) }
            // The next process has not been asked for the image.
            try cluster.scenario("restart-snapshotter", "1")
            try await runtime.removeImage(image.oci)
            try EndToEnd.Containers().expectOnly(before, cluster, "chunkd")
            try expectImages(0)
            try await runtime.remove(pod)
        }

        @Test("containers of an image and of one that was built from it run side by side, and after the other has gone")
        func builtBeside() async throws {
            for reference in [image.converted, image.oci] { try await runtime.pull(reference) }
            let built = try await start("built", of: image.converted)
            let oci = try await start("ordinary", of: image.oci)
            try await runtime.remove(container: oci)
            try await runtime.removeImage(image.oci)
            try expectImages(1)
            try await expectFiles(image.sums, in: built)
            try await runtime.remove(pod)
        }

        @Test("images share layers: a container of the base image sees no file of the other, also when that is removed")
        func sharedLayers() async throws {
            try await runtime.pull(image.oci)
            // containerd has all of its layers, and asks for none.
            try await runtime.pull(image.base)
            let base = try await start("base", of: image.base)
            try await expectFiles(image.baseSums, in: base)
            let whole = try await start("whole", of: image.oci)
            try await expectFiles(image.sums, in: whole)

            try await runtime.remove(container: whole)
            try await runtime.removeImage(image.oci)
            try expectImages(1)
            try await expectFiles(image.baseSums, in: base)
            // chunkd is not needed for what is here.
            try await EndToEnd.Containers.readProgram(in: base, runtime)
            try cluster.scenario("kill", "1")
            try await expectFiles(image.baseSums, in: try await start("again", of: image.base))
            try cluster.scenario("restart", "1")

            // The other way round: the upper layers come on top of those that are here.
            try await runtime.pull(image.oci)
            try await expectFiles(image.sums, in: try await start("back", of: image.oci))
            #expect(cluster.downloads(of: image.repository).count { $0.isContainerd } <= 6, "containerd took layers")
            #expect(try cluster.stat(1).integrity.mismatches == 0)
            try await runtime.remove(pod)
        }

        @Test("after a power cut, containers of an image that has not come whole start, and fetch the rest")
        func powerCut() async throws {
            try cluster.limitBackground(to: "64KiB/s")
            try await runtime.pull(image.oci)
            _ = try await start("first", of: image.oci)
            try cluster.pauseRegistry()
            try cluster.script("containerd", ["stop", "1"])
            try cluster.scenario("reboot", "1")
            try cluster.releaseRegistry()
            try cluster.scenario("restart", "1")
            let runtime = try cluster.startContainerd(1, snapshotter: "chunkd")
            let pod = try await runtime.runPod("later")
            let container = try await runtime.start("second", of: image.oci, in: pod, timeout: .seconds(15))
            try await EndToEnd.Containers.expectFiles(of: image, in: container, runtime)
            #expect(try cluster.stat(1).integrity.integrityGap == false)
            try await runtime.remove(pod)
        }
    }
}
