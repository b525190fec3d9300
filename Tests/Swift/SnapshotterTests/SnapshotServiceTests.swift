import Catalogue
import ChunkCore
import GRDB
@testable import Snapshotter
import Synchronization
import TestSupport
import Testing

@Suite("Snapshots of ordinary images")
struct OCISnapshotTests {
    @Test("layers stack as overlayfs has them, nearest first, and a container writes into its own directory")
    func layers() async throws {
        let rig = try Rig()
        let first = try await rig.service.prepare("a", parent: "", labels: [:])
        #expect(first == [SnapshotMount(type: "bind", source: "/s/1/fs", options: ["rw", "rbind"])])
        try await rig.service.commit("a", as: "A", parent: "", labels: ["k": "v"])
        _ = try await rig.service.prepare("b", parent: "A", labels: [:])
        try await rig.service.commit("b", as: "B", parent: "", labels: [:])
        let container = try await rig.service.prepare("c", parent: "B", labels: [:])
        #expect(
            container == [
                SnapshotMount(
                    type: "overlay", source: "overlay",
                    options: ["index=off", "workdir=/s/3/work", "upperdir=/s/3/fs", "lowerdir=/s/2/fs:/s/1/fs"])
            ])
        #expect(try await rig.service.mounts("c") == container)
        #expect(rig.host.state.withLock { $0.made } == [1: .none, 2: .snapshot(1), 3: .snapshot(2)])
        let one = try await rig.service.view("v", parent: "A", labels: [:])
        #expect(one == [SnapshotMount(type: "bind", source: "/s/1/fs", options: ["ro", "rbind"])])
        let two = try await rig.service.view("w", parent: "B", labels: [:])
        #expect(two.first?.options == ["index=off", "lowerdir=/s/2/fs:/s/1/fs"])
    }

    @Test("what containerd's contract forbids is refused with its code, and changes nothing")
    func refusals() async throws {
        let rig = try Rig()
        _ = try await rig.service.prepare("a", parent: "", labels: [:])
        func code(_ body: () async throws -> Void) async -> SnapshotError.Code? {
            do { try await body() } catch { return (error as? SnapshotError)?.code }
            return nil
        }
        #expect(await code { _ = try await rig.service.prepare("a", parent: "", labels: [:]) } == .exists)
        #expect(await code { _ = try await rig.service.prepare("b", parent: "none", labels: [:]) } == .notFound)
        #expect(await code { _ = try await rig.service.prepare("b", parent: "a", labels: [:]) } == .precondition)
        #expect(await code { _ = try await rig.service.prepare("", parent: "", labels: [:]) } == .invalid)
        let long = ["k": String(repeating: "x", count: 4096)]
        #expect(await code { _ = try await rig.service.prepare("b", parent: "", labels: long) } == .invalid)
        try await rig.service.commit("a", as: "A", parent: "", labels: [:])
        #expect(await code { try await rig.service.commit("A", as: "AA", parent: "", labels: [:]) } == .precondition)
        #expect(await code { _ = try await rig.service.mounts("A") } == .precondition)
        _ = try await rig.service.prepare("b", parent: "A", labels: [:])
        #expect(await code { try await rig.service.remove("A") } == .precondition)
        #expect(await code { try await rig.service.commit("b", as: "A", parent: "", labels: [:]) } == .exists)
        #expect(await code { try await rig.service.remove("c") } == .notFound)
        #expect(try await rig.ledger.records(after: 0, limit: 9).map(\.name) == ["A", "b"])
    }

    @Test("removing frees the directory; one that is left by a crash is found")
    func removal() async throws {
        let rig = try Rig()
        _ = try await rig.service.prepare("a", parent: "", labels: [:])
        try await rig.service.remove("a")
        #expect(rig.host.state.withLock { $0.made.isEmpty })
        _ = try await rig.service.prepare("b", parent: "", labels: [:])
        rig.host.state.withLock { $0.made[99] = GateProtocol.SnapshotLike.none }
        #expect(try await rig.service.cleanup() == 1)
        #expect(rig.host.state.withLock { $0.made.keys.sorted() } == [2])
    }

    @Test("when the list of snapshots was lost, no directory of that time is removed or given to another")
    func lostLedger() async throws {
        let old = try Rig()
        _ = try await old.service.prepare("a", parent: "", labels: [:])
        let new = try Rig(firstID: 1000)
        new.host.state.withLock { $0.made = [1: .none, 1001: .none, 5000: .none] }
        #expect(try await new.service.cleanup() == 2)
        #expect(new.host.state.withLock { $0.made.keys.sorted() } == [1])
        #expect(try await new.service.prepare("a", parent: "", labels: [:]).first?.source == "/s/1000/fs")

        // After a clock was set back, a new snapshot never gets a directory that has another snapshot's files.
        new.host.state.withLock { $0.made[1001] = GateProtocol.SnapshotLike.none }
        let error = await #expect(throws: SnapshotError.self) {
            try await new.service.prepare("b", parent: "", labels: [:])
        }
        #expect(error?.code == .unavailable)
        #expect(new.host.state.withLock { $0.made[1001] } != nil)
        #expect(try await new.service.prepare("b", parent: "", labels: [:]).first?.source == "/s/1002/fs")
    }

    @Test("a snapshot whose directory cannot be made is not there, and can be tried again")
    func failedDirectory() async throws {
        let rig = try Rig()
        rig.host.state.withLock { $0.failure = SnapshotError(.unavailable, "no space") }
        await #expect(throws: SnapshotError(.unavailable, "no space")) {
            try await rig.service.prepare("a", parent: "", labels: [:])
        }
        rig.host.state.withLock { $0.failure = nil }
        _ = try await rig.service.prepare("a", parent: "", labels: [:])
    }

    @Test("labels and usage: replaced on commit, changed by mask, counted once")
    func labels() async throws {
        let rig = try Rig()
        _ = try await rig.service.prepare("a", parent: "", labels: ["gone": "1"])
        #expect(try await rig.service.usage("a") == .init(bytes: 4096, inodes: 1))
        try await rig.service.commit("a", as: "A", parent: "", labels: ["x": "1", "y": "2"])
        let committed = try await rig.service.stat("A")
        #expect(committed.labels == ["x": "1", "y": "2"] && committed.kind == .committed && committed.parent == nil)
        #expect(committed.usage == .init(bytes: 4096, inodes: 1))
        let masked = try await rig.service.update("A", labels: ["x": "9", "z": "3"], mask: ["labels.x", "labels.y"])
        #expect(masked.labels == ["x": "9"] && masked.updated > committed.updated)
        #expect(try await rig.service.update("A", labels: ["all": "new"], mask: []).labels == ["all": "new"])
        await #expect(throws: SnapshotError.self) {
            try await rig.service.update("A", labels: [:], mask: ["parent"])
        }
    }

    @Test("what was committed is there after a restart")
    func restart() async throws {
        let directory = try Rig().directory
        let first = try Rig(in: directory)
        _ = try await first.service.prepare("a", parent: "", labels: [:])
        try await first.service.commit("a", as: "A", parent: "", labels: ["k": "v"])
        try first.ledger.database.close()
        let second = try Rig(in: directory)
        #expect(second.ledger.condition == .opened)
        #expect(try await second.service.stat("A").labels == ["k": "v"])
        _ = try await second.service.prepare("b", parent: "A", labels: [:])
        #expect(second.host.state.withLock { $0.made } == [2: .snapshot(1)])
    }
}

@Suite("Snapshots of ordinary images with an index")
struct OCIImageSnapshotTests {
    @Test("images share their lower layers, and a container sees those of its own image alone")
    func shared() async throws {
        let rig = try Rig()
        let app = rig.addOCIImage(1, layers: [10, 11, 12])
        let base = rig.addOCIImage(2, layers: [10, 11])
        let other = rig.addOCIImage(3, layers: [10, 11, 13])
        #expect(try await rig.pull(app.labels) == "\(app.chains[2])")
        #expect(try await rig.pull(base.labels) == "\(app.chains[1])")
        #expect(try await rig.pull(other.labels) == "\(other.chains[2])")
        #expect(try await rig.ledger.record("\(other.chains[2])").parent == "\(app.chains[1])")
        let expected = [
            (app.chains[2], "/l/3:/l/2:/l/1"), (app.chains[1], "/l/2:/l/1"),
            (other.chains[2], "/l/4:/l/2:/l/1"),
        ]
        for (number, (chain, lowers)) in expected.enumerated() {
            let mounts = try await rig.service.prepare("c\(number)", parent: "\(chain)", labels: [:])
            #expect(mounts.first?.options.last == "lowerdir=\(lowers)" && mounts.first?.options[1] == "xino=on")
            #expect(rig.host.state.withLock { $0.made[UInt64(5 + number)] } == GateProtocol.SnapshotLike.none)
        }
        #expect(
            rig.host.state.withLock { $0.added[4] }
                == .init(id: 4, chain: other.chains[2], manifest: rig.digest(3), isRestored: false, below: [2, 1]))
    }

    @Test("a directory that cannot be removed keeps neither other directories nor layers")
    func busyDirectory() async throws {
        let rig = try Rig()
        try await rig.service.remove(try await rig.pull(rig.addOCIImage(1, layers: [10]).labels))
        rig.host.state.withLock { state in
            state.made = [98: .none, 99: .none]
            state.busy = [98]
        }
        let error = await #expect(throws: SnapshotError.self) { try await rig.service.cleanup() }
        #expect(error?.message == "98 is mounted")
        #expect(rig.host.state.withLock { $0.made.keys.sorted() == [98] && $0.added.isEmpty })
        rig.host.state.withLock { $0.busy = [] }
        #expect(try await rig.service.cleanup() == 1)
    }

    @Test("a layer goes with its snapshot, and a cleanup waits for the space without reading the other snapshots")
    func release() async throws {
        let rig = try Rig()
        let app = rig.addOCIImage(1, layers: [10, 11, 12])
        _ = try await rig.pull(app.labels)
        try await rig.service.cleanup()
        for (left, chain) in app.chains.enumerated().reversed() {
            try await rig.service.remove("\(chain)")
            try await rig.service.cleanup()
            #expect(rig.host.state.withLock { $0.added.count } == left)
        }
        #expect(rig.host.state.withLock { $0.listings == 1 && $0.deletionsAwaited == 4 && $0.released.isEmpty })
    }

    @Test("layers stack on a base that containerd has unpacked, also in a user namespace")
    func unpackedBase() async throws {
        let rig = try Rig()
        let base = rig.addOCIImage(1, layers: [10])
        _ = try await rig.service.prepare("x", parent: "", labels: [:])
        try await rig.service.commit("x", as: "\(base.chains[0])", parent: "", labels: base.labels[0])
        let app = rig.addOCIImage(2, layers: [10, 11, 12])
        let top = try await rig.pull(app.labels)
        #expect(top == "\(app.chains[2])")
        let mounts = try await rig.service.prepare("c", parent: top, labels: [:])
        #expect(mounts.first?.options.last == "lowerdir=/l/3:/l/2:/s/1/fs")
        let labels = Dictionary(
            uniqueKeysWithValues: ["uid", "gid"].map { ("containerd.io/snapshot/\($0)mapping", "0:200000:65536") })
        let mapped = try await rig.service.prepare("u", parent: top, labels: labels)
        #expect(mapped.first?.options.last == "lowerdir=/m/5/3:/m/5/2:/m/5/1")
    }

    @Test("containerd unpacks a layer whose file system cannot be made, and no snapshot is left of it")
    func unmountable() async throws {
        let rig = try Rig()
        let app = rig.addOCIImage(1, layers: [10])
        rig.host.state.withLock { $0.addFailure = SnapshotError(.unavailable, "too deep") }
        #expect(try await rig.pull(app.labels) == "prepared")
        await #expect(throws: SnapshotError.self) { try await rig.service.stat("\(app.chains[0])") }
        rig.service.counters.count { #expect($0.unpackedImages.map(\.reason) == ["too deep"]) }
    }

    @Test("no layer is stacked on a native image, whose lower snapshots show more than their names say")
    func aboveNative() async throws {
        let rig = try Rig()
        let top = try await rig.pull(rig.addImage(20).labels)
        _ = try await rig.service.prepare("x", parent: top, labels: rig.addOCIImage(1, layers: [10, 11]).labels[1])
        #expect(rig.host.state.withLock { $0.added.isEmpty })
    }

    @Test("the layers of an earlier release get file systems, lowest first, without a download")
    func upgrade() async throws {
        let rig = try Rig()
        _ = try await rig.pull(rig.addOCIImage(1, layers: [10, 11]).labels)
        rig.host.state.withLock { ($0.added, $0.mounts) = ([:], []) }
        await rig.service.resume()
        let state = rig.host.state.withLock { $0 }
        #expect(state.added.mapValues(\.below) == [1: [], 2: [1]] && state.added.values.allSatisfy(\.isRestored))
        #expect(state.mounts.count == 2 && state.refetched.isEmpty)
    }

    @Test("a lost base is fetched through the container's own image, not the one that it came with")
    func lostLayer() async throws {
        let rig = try Rig()
        let old = rig.addOCIImage(1, layers: [10, 11])
        _ = try await rig.pull(old.labels)
        let top = try await rig.pull(rig.addOCIImage(2, layers: [10, 12]).labels)
        rig.host.state.withLock { ($0.added[1], $0.lost, $0.isUndecided) = (nil, [old.chains[0]], true) }
        let error = await #expect(throws: SnapshotError.self) {
            try await rig.service.view("c", parent: top, labels: [:])
        }
        #expect(error?.code == .unavailable)
        rig.host.state.withLock { $0.isUndecided = false }
        let mounts = try await rig.service.view("c", parent: top, labels: [:])
        #expect(mounts.first?.options.last == "lowerdir=/l/3:/l/1")
        #expect(rig.host.state.withLock { $0.refetched } == [rig.digest(2), rig.digest(2)])
    }

    @Test("an image that containerd has begun to unpack is not requested again for each layer")
    func leftOnce() async throws {
        let rig = try Rig()
        let app = rig.addOCIImage(1, layers: [10, 11])
        _ = try await rig.service.prepare("x", parent: "", labels: [:])
        try await rig.service.commit("x", as: "X", parent: "", labels: app.labels[0])
        #expect(try await rig.service.prepare("y", parent: "X", labels: app.labels[1]).first?.type == "overlay")
        #expect(rig.host.state.withLock { $0.layers } == [])
    }

    @Test("a failure to mount an image with an ordinary base leaves the image to containerd")
    func failureAboveBase() async throws {
        let rig = try Rig()
        _ = try await rig.service.prepare("x", parent: "", labels: [:])
        try await rig.service.commit("x", as: "X", parent: "", labels: [:])
        let app = rig.addOCIImage(1, layers: [10, 11])
        rig.host.state.withLock { $0.takeFailure = SnapshotError(.unavailable, "the registry answers 503") }
        #expect(try await rig.service.prepare("y", parent: "X", labels: app.labels[1]).first?.type == "overlay")
    }

    @Test("layers of an image without an index are unpacked on top of an image with one")
    func mixed() async throws {
        let rig = try Rig()
        let app = rig.addOCIImage(1, layers: [10, 11])
        let top = try await rig.pull(app.labels)
        let other = rig.addOCIImage(2, layers: [10, 11, 12])
        rig.host.state.withLock { _ = $0.indexed.remove(rig.digest(2)) }
        let mounts = try await rig.service.prepare("z", parent: top, labels: other.labels[2])
        #expect(mounts.first?.options.last == "lowerdir=/l/2:/l/1")
    }
}

@Suite("Snapshots of chunkd's images")
struct ImageSnapshotTests {
    @Test("every layer is there already, and all of them are one mount below the container's directory")
    func layers() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        let top = try await rig.pull(image.labels)
        #expect(top == rig.name(10, 2))
        #expect(rig.host.state.withLock { $0.made.isEmpty && $0.mounts.count == 1 })
        let mounts = try await rig.service.prepare("c", parent: top, labels: [:])
        #expect(
            mounts.first?.options == [
                "index=off", "xino=on", "workdir=/s/4/work", "upperdir=/s/4/fs",
                "lowerdir=/i/0a0a",
            ])
        #expect(rig.host.state.withLock { $0.made } == [4: .image(image.manifest)])
        let view = try await rig.service.view("v", parent: top, labels: [:])
        #expect(view == [SnapshotMount(type: "bind", source: "/i/0a0a", options: ["ro", "rbind"])])
        #expect(try await rig.service.usage(rig.name(10, 0)).bytes == 77)
        #expect(try await rig.service.usage(top).bytes == 0)
    }

    @Test("containerd finds the layer by its filter: label and parent")
    func filter() async throws {
        let rig = try Rig()
        _ = try await rig.pull(rig.addImage(10).labels)
        _ = try await rig.pull(rig.addImage(20).labels)
        var found: [String] = []
        try await rig.service.list([
            "labels.\"containerd.io/snapshot.ref\"==\(rig.name(10, 1)),parent==\"\(rig.name(10, 0))\""
        ]) { found += $0.map(\.name) }
        #expect(found == [rig.name(10, 1)])
        found = []
        try await rig.service.list(["labels.\"containerd.io/snapshot.ref\"==\(rig.name(10, 0)),parent==\"\""]) {
            found += $0.map(\.name)
        }
        #expect(found == [rig.name(10, 0)])
        found = []
        try await rig.service.list([]) { found += $0.map(\.name) }
        #expect(found.count == 6)
    }

    @Test("an ordinary layer on a chunkd image is unpacked, and a chunkd layer that does not follow its own refused")
    func mixed() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        let top = try await rig.pull(image.labels)
        _ = try await rig.service.prepare("x", parent: top, labels: [:])
        try await rig.service.commit("x", as: "X", parent: "", labels: [:])
        let above = try await rig.service.prepare("c", parent: "X", labels: [:])
        #expect(above.first?.options.last == "lowerdir=/s/4/fs:/i/0a0a")
        let other = rig.addImage(30)
        let error = await #expect(throws: SnapshotError.self) {
            try await rig.service.prepare("y", parent: "X", labels: other.labels[0])
        }
        #expect(error?.code == .invalid)
        await #expect(throws: SnapshotError.self) {
            try await rig.service.prepare("z", parent: "nothing", labels: other.labels[1])
        }
    }

    @Test("the image goes with its last snapshot, not before, and pulling again has it back")
    func release() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        let top = try await rig.pull(image.labels)
        #expect(try await rig.pull(image.labels) == top, "a second pull finds all layers")
        for number in [2, 1] { try await rig.service.remove(rig.name(10, number)) }
        #expect(rig.host.state.withLock { $0.released.isEmpty })
        try await rig.service.remove(rig.name(10, 0))
        #expect(rig.host.state.withLock { $0.released.map(\.manifest) } == [image.manifest])
        #expect(try await rig.pull(image.labels) == top)
    }

    @Test(
        "when no registry says what an image is containerd goes on without us; one that cannot be mounted now is an error"
    )
    func undecided() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        rig.host.state.withLock { $0.isUndecided = true }
        #expect(try await rig.pull(image.labels) == "prepared")
        #expect(rig.host.state.withLock { $0.layers } == [rig.digest(11)], "its first layer may tell what it is")
        rig.host.state.withLock { state in
            state.isUndecided = false
            state.failure = SnapshotError(.unavailable, "disk full")
        }
        await #expect(throws: SnapshotError(.unavailable, "disk full")) {
            try await rig.service.prepare("a", parent: "", labels: image.labels[0])
        }
    }

    @Test("a layer before its parent is refused: containerd would have files come back that it deletes")
    func rebase() async throws {
        let rig = try Rig()
        var labels = rig.addImage(10).labels[1]
        labels["containerd.io/snapshot/parent-chain-id"] = rig.name(10, 0)
        let error = await #expect(throws: SnapshotError.self) {
            try await rig.service.prepare("a", parent: "", labels: labels)
        }
        #expect(error?.code == .invalid && error?.message.contains("rebase") == true)
        // containerd 2.2 names the parent when it commits, whatever it prepared.
        let top = try await rig.pull(rig.addImage(20).labels)
        _ = try await rig.service.prepare("a", parent: "", labels: [:])
        let late = await #expect(throws: SnapshotError.self) {
            try await rig.service.commit("a", as: "A", parent: top, labels: [:])
        }
        #expect(late?.code == .invalid && late?.message.contains("rebase") == true)
        _ = try await rig.service.prepare("b", parent: top, labels: [:])
        try await rig.service.commit("b", as: "B", parent: top, labels: [:])
        #expect(try await rig.service.stat("B").parent == top)
    }

    @Test("after another connection to chunkgate, all images that containerd has are mounted again, and no others")
    func resume() async throws {
        let rig = try Rig()
        let (image, other) = (rig.addImage(10), rig.addImage(30))
        let (top, otherTop) = (try await rig.pull(image.labels), try await rig.pull(other.labels))
        func resumed() async -> [Digest] {
            rig.host.state.withLock { $0.mounts = [] }
            await rig.service.resume()
            return rig.host.state.withLock { $0.mounts.map(\.manifest) }
        }
        #expect(await resumed() == [image.manifest, other.manifest], "an unmounted image could be evicted")
        // A layer made on top of the image, and a container of that.
        _ = try await rig.service.prepare("k8s.io/4/layer", parent: top, labels: [:])
        try await rig.service.commit("k8s.io/4/layer", as: "layer", parent: top, labels: [:])
        _ = try await rig.service.prepare("k8s.io/5/d", parent: "layer", labels: [:])
        #expect(await resumed() == [image.manifest, other.manifest])
        for name in [otherTop, rig.name(30, 1), rig.name(30, 0)] { try await rig.service.remove(name) }
        #expect(await resumed() == [image.manifest])
    }
}

@Suite("Snapshots of containers in user namespaces")
struct UserNamespaceSnapshotTests {
    private func labels(_ users: String?, _ groups: String?) -> [String: String] {
        var labels = ["containerd.io/gc.root": "x"]
        labels["containerd.io/snapshot/uidmapping"] = users
        labels["containerd.io/snapshot/gidmapping"] = groups
        return labels
    }

    @Test("containerd is told to mount what lies below with other owners, also for a view, and each time")
    func mapped() async throws {
        let rig = try Rig()
        let image = rig.addImage(10)
        let top = try await rig.pull(image.labels)
        let wanted = labels("0:200000:65536", "0:300000:65536")
        let container = try await rig.service.prepare("c", parent: top, labels: wanted)
        #expect(
            container == [
                SnapshotMount(
                    type: "overlay", source: "overlay",
                    options: [
                        "index=off", "xino=on", "uidmap=0:200000:65536", "gidmap=0:300000:65536",
                        "workdir=/s/4/work",
                        "upperdir=/s/4/fs", "lowerdir=/m/4/i",
                    ])
            ])
        #expect(rig.host.state.withLock { $0.roots } == [4: 200_000])
        #expect(try await rig.service.mounts("c") == container)
        let view = try await rig.service.view("v", parent: top, labels: wanted)
        #expect(
            view.first?.type == "overlay"
                && view.first?.options[2...4] == ["uidmap=0:200000:65536", "gidmap=0:300000:65536", "ro"])
        #expect(try await rig.service.mounts("v") == view)
        // Without anything below there is nothing to mount with other owners: the directory has the right one.
        let empty = try await rig.service.prepare("e", parent: "", labels: wanted)
        #expect(empty.first?.options == ["rw", "rbind"])
        #expect(rig.host.state.withLock { $0.roots[6] } == 200_000)
    }

    @Test("layers above a native image are mapped by chunkgate, since some versions of containerd would lose the image")
    func submounts() async throws {
        let rig = try Rig()
        let top = try await rig.pull(rig.addImage(10).labels)
        _ = try await rig.service.prepare("x", parent: top, labels: [:])
        try await rig.service.commit("x", as: "X", parent: "", labels: [:])
        let wanted = labels("0:200000:65536", "0:200000:65536")
        let whole = try await rig.service.prepare("whole", parent: top, labels: wanted)
        #expect(whole.first?.options.last == "lowerdir=/m/5/i")
        let mounts = try await rig.service.prepare("c", parent: "X", labels: wanted)
        #expect(mounts.first?.options.last == "lowerdir=/m/6/4:/m/6/i")
    }

    @Test("where containerd has changed the owners itself they are not changed again")
    func shifted() async throws {
        let rig = try Rig()
        let top = try await rig.pull(rig.addImage(10).labels)
        rig.host.state.withLock { $0.isShifted = true }
        let wanted = labels("0:200000:65536", "0:200000:65536")
        let container = try await rig.service.prepare("c", parent: top, labels: wanted)
        #expect(
            container.first?.options == [
                "index=off", "xino=on", "workdir=/s/4/work", "upperdir=/s/4/fs",
                "lowerdir=/i/0a0a",
            ])
        #expect(try await rig.service.mounts("c") == container)
    }

    @Test("half a mapping, or one that is none, is refused and leaves nothing")
    func refused() async throws {
        let rig = try Rig()
        for wrong in [
            labels("0:200000:65536", nil), labels(nil, "0:200000:65536"), labels("", ""),
            labels("0:200000:65536", "0:200000:65536,lowerdir=/"), labels("1:200000:65536", "0:200000:65536"),
        ] {
            let error = await #expect(throws: SnapshotError.self) {
                try await rig.service.prepare("c", parent: "", labels: wrong)
            }
            #expect(error?.code == .invalid && error?.message.contains("user namespace") == true)
        }
        #expect(rig.host.state.withLock { $0.made.isEmpty })
        await #expect(throws: SnapshotError.self) { try await rig.service.stat("c") }
    }
}
