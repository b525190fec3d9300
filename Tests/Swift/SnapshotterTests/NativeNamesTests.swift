import ChunkCore
@testable import Snapshotter
import Synchronization
import Testing

@Suite("Names of native images' snapshots")
struct NativeNamesTests {
    private func failure(_ body: () async throws -> Void) async -> SnapshotError? {
        do { try await body() } catch { return error as? SnapshotError }
        return nil
    }

    /// Records an image without a check, as releases before 0.3.0 did.
    private func record(_ image: (manifest: Digest, labels: [[String: String]]), in rig: Rig) async throws {
        var parent: String?
        for labels in image.labels {
            let target = try #require(LayerTarget(labels))
            _ = try await rig.ledger.add(
                SnapshotRecord(
                    name: target.name, parent: parent, kind: .committed, created: 1, labels: labels,
                    image: .init(manifest: image.manifest, reference: target.reference)))
            parent = target.name
        }
    }

    @Test("an image that lists another's layer gets no snapshot of that name, and is released", arguments: 0..<3)
    func refused(position: Int) async throws {
        let rig = try Rig()
        var listed: [UInt8] = [11, 12, 13]
        listed[position] = 77
        let wrong = rig.addImage(10, listed: listed)
        let error = await failure { _ = try await rig.pull(wrong.labels) }
        #expect(error?.code == .invalid && error?.message.contains("registry.test/app:10 is mislabelled") == true)
        #expect(try await rig.ledger.records(after: 0, limit: 9).count == position)
        // Otherwise it goes with its lower layers, which containerd removes.
        #expect(rig.host.state.withLock { $0.released.count } == (position == 0 ? 1 : 0))
    }

    @Test("images with one bootstrap have their own files, and their common layers show nothing", arguments: [0, 1])
    func sharedBootstrap(first: Int) async throws {
        let rig = try Rig()
        let images = [rig.addImage(10), rig.addImage(20, content: [11, 12, 23])]
        for image in [images[first], images[1 - first]] {
            let top = try await rig.pull(image.labels)
            let mounts = try await rig.service.prepare("\(image.manifest)", parent: top, labels: [:])
            let name = image.manifest.hex.prefix(4)
            #expect(mounts.first?.options.last == "lowerdir=/i/\(name)")
        }
        for layer in [0, 1] {
            let error = await failure { _ = try await rig.service.view("v", parent: rig.name(10, layer), labels: [:]) }
            #expect(error?.code == .precondition)
        }
    }

    @Test("a bootstrap that containerd has unpacked as an empty archive does not keep its image out")
    func unpackedBootstrap() async throws {
        let rig = try Rig()
        let (image, unpacked) = (rig.addImage(10), "k8s.io/7/" + rig.name(10, 0))
        _ = try await rig.service.prepare("x", parent: "", labels: [:])
        try await rig.service.commit("x", as: unpacked, parent: "", labels: [:])
        for (layer, parent) in [(1, unpacked), (2, rig.name(10, 1))] {
            let error = await failure {
                _ = try await rig.service.prepare("y", parent: parent, labels: image.labels[layer])
            }
            #expect(error?.code == .exists)
        }
        let mounts = try await rig.service.prepare("c", parent: rig.name(10, 2), labels: [:])
        #expect(mounts.first?.options.last == "lowerdir=/i/0a0a")
    }

    @Test("a wrong name from an earlier release serves only existing containers, until it is removed")
    func upgrade() async throws {
        let rig = try Rig()
        let (wrong, base) = (rig.addImage(10, listed: [50, 12, 13]), rig.addOCIImage(1, layers: [50]))
        let name = "\(base.chains[0])"
        for image in [wrong, rig.addImage(20)] { try await record(image, in: rig) }
        _ = try await rig.ledger.add(SnapshotRecord(name: "old", parent: name, kind: .active, created: 1, labels: [:]))
        await rig.service.resume()

        let error = await failure { _ = try await rig.service.prepare("new", parent: name, labels: [:]) }
        #expect(error?.message.contains("mislabelled image registry.test/app:10") == true)
        #expect(try await rig.service.mounts("old").count == 1)
        _ = try await rig.service.prepare("honest", parent: rig.name(20, 2), labels: [:])
        // containerd has forgotten the snapshot, and has not removed it yet.
        #expect(try await rig.service.prepare("early", parent: "", labels: base.labels[0]).first?.type == "bind")

        try await rig.service.remove("old")
        for labels in wrong.labels.reversed() { try await rig.service.remove(try #require(LayerTarget(labels)).name) }
        try await rig.service.cleanup()
        let mounts = try await rig.service.prepare("new", parent: try await rig.pull(base.labels), labels: [:])
        let id = try await rig.ledger.record(name).id
        #expect(mounts.first?.options.last == "lowerdir=/l/\(id)")
    }

    @Test("annotations of a layer do not choose the owners of its files")
    func mappedLayer() async throws {
        let rig = try Rig()
        let labels = [
            "containerd.io/snapshot.ref": "\(rig.digest(1))", "containerd.io/snapshot/uidmapping": "0:1000:65536",
            "containerd.io/snapshot/gidmapping": "0:1000:65536",
        ]
        _ = try await rig.service.prepare("x", parent: "", labels: labels)
        #expect(rig.host.state.withLock { $0.made.count == 1 && $0.roots.isEmpty })
    }
}
