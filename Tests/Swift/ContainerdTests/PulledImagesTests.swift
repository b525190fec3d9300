import Testing

@testable import Containerd

@Suite("Which images chunkd is told of") struct PulledImagesTests {
    private func source(_ name: String, from sources: Set<String>, on snapshotter: String = "chunkd") -> String? {
        PulledImages.source(
            of: ContainerdImage(
                name: name, target: "index", manifest: "manifest", config: "config", layers: [], missingLayers: [],
                snapshots: [snapshotter: "top"], sources: sources))
    }

    @Test func aPulledNameLeadsToItsManifest() {
        #expect(source("r.test/a/b:1", from: ["r.test/a", "r.test/a/b"]) == "r.test/a/b@manifest")
        #expect(source("r.test:5000/a@sha256:1", from: ["r.test/a"]) == "r.test:5000/a@manifest")
        #expect(source("[::1]:5000/a:1@sha256:1", from: ["::1/a"]) == "[::1]:5000/a@manifest")
    }

    @Test func localNamesAndOtherSnapshottersAreLeftOut() {
        for name in ["docker.io/library/local:1", "r.test/b:1", "sha256:1", "moby-dangling@sha256:1"] {
            #expect(source(name, from: ["r.test/a"]) == nil)
        }
        #expect(source("r.test/a:1", from: ["r.test/a"], on: "overlayfs") == nil)
    }

    @Test func aConfigCannotEnlargeTheRequest() {
        func diffIDs(_ all: [String]) -> [String] {
            PulledImages.diffIDs(inConfig: Array(#"{"config": {}, "rootfs": {"diff_ids": \#(all)}}"#.utf8))
        }
        let digest = "sha256:" + String(repeating: "0", count: 64)
        #expect(diffIDs([digest, digest + "0"]) == [digest])
        #expect(diffIDs(Array(repeating: digest, count: 1000)).count == 128)
        #expect(PulledImages.diffIDs(inConfig: Array("{".utf8)).isEmpty)
    }
}
