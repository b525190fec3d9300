import ChunkCore
import Synchronization
import TestSupport
import Testing

@testable import Snapshotter

/// Calls that containerd makes with a lease.
@Suite struct UnpackerTests {
    private func call<Value>(in namespace: String = "k8s.io", _ body: () async throws -> Value) async throws -> Value {
        let caller = ContainerdCaller(process: 1, namespace: namespace, lease: "lease")
        return try await Caller.$containerd.withValue(caller) { try await body() }
    }

    /// A node that has lost a layer and is slow to get it back, and that layer's name.
    private func afterLoss() async throws -> (Rig, String) {
        let rig = try Rig()
        let image = rig.addOCIImage(10, layers: [1])
        let top: String = try await rig.pull(image.labels)
        rig.host.state.withLock {
            $0.added = [:]
            $0.lost = Set(image.chains)
            $0.exceedsWaitLimit = true
        }
        return (rig, top)
    }

    @Test func anUnpackerAboveALostLayerGetsAnErrorInsteadOfAReadOnlyMount() async throws {
        let (rig, top) = try await afterLoss()
        let labels: [String: String] = ["containerd.io/snapshot.ref": "\(rig.digest(2))"]
        let error = await #expect(throws: SnapshotError.self) {
            try await call { try await rig.service.prepare("extract", parent: top, labels: labels) }
        }
        #expect(error?.code == .unavailable)
        #expect(try await rig.ledger.records(after: 0, limit: 9).map(\.name) == [top])
    }

    @Test func aSnapshotIsCommittedOnlyAfterItCouldBeMounted() async throws {
        let (rig, top) = try await afterLoss()
        let mounts = try await call { try await rig.service.prepare("a", parent: top, labels: [:]) }
        #expect(mounts.first?.options.contains("ro") == true)
        _ = try await rig.service.update("a", labels: ["k": "v"], mask: [])
        let error = await #expect(throws: SnapshotError.self) {
            try await rig.service.commit("a", as: "A", parent: "", labels: [:])
        }
        #expect(error?.code == .precondition)
        #expect(try await rig.service.mounts("a").first?.type == "overlay")
        try await rig.service.commit("a", as: "A", parent: "", labels: [:])
    }

    @Test func theCRIPullsNothingWhileItSkipsAVerifier() async throws {
        let rig = try Rig()
        let labels: [String: String] = rig.addOCIImage(10, layers: [1]).labels[0]
        try rig.directory.write("verifiers/verify", "")
        let error = await #expect(throws: SnapshotError.self) {
            try await call { try await rig.service.prepare("extract", parent: "", labels: labels) }
        }
        #expect(error?.code == .precondition)
        let mounts: [SnapshotMount] = try await call {
            try await rig.service.prepare("container", parent: "", labels: [:])
        }
        #expect(mounts.count == 1)
        let other = await #expect(throws: SnapshotError.self) {
            try await call(in: "moby") { try await rig.service.prepare("extract", parent: "", labels: labels) }
        }
        #expect(other?.code == .exists)
    }
}
