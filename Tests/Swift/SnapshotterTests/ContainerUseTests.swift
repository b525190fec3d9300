import ChunkCore
import LinuxSystem
@testable import Snapshotter
import Testing

@Suite struct ContainerUseTests {
    @Test func onlyTheImagesOfRunningContainersCount() async throws {
        let rig = try Rig()
        let images = [1, 2, 3].map { rig.addOCIImage($0, layers: [50, 50 + $0]) }
        let native = rig.addImage(10)
        for labels in images.map(\.labels) + [native.labels] { _ = try await rig.pull(labels) }
        let idle = try await ContainerUse(rig.service, mounts: [])
        #expect(idle.running.isEmpty && idle.nativeImages == ["\(native.manifest)"])

        let tops: [String] = images.map { "\($0.chains[1])" }
        var ids: [UInt64] = []
        for (name, parent) in zip(["running", "ended"], tops) {
            let record = SnapshotRecord(name: name, parent: parent, kind: .active, created: 1, labels: [:])
            ids.append(try await rig.ledger.add(record).0.id)
        }
        let mount = try #require(
            MountEntry(
                line: "9 1 0:9 / /rootfs rw - overlay overlay rw,lowerdir=/l,upperdir=/s/\(ids[0])/fs,workdir=/w"))
        #expect(try await ContainerUse(rig.service, mounts: [mount]).running == [tops[0]])
        #expect(try await ContainerUse(rig.service, mounts: []).running == tops.prefix(2).sorted())

        _ = try await rig.service.prepare("starting", parent: tops[2], labels: [:])
        #expect(try await ContainerUse(rig.service, mounts: [mount]).running == [tops[0], tops[2]].sorted())
    }
}
