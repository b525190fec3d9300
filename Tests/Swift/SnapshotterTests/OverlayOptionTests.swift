import ChunkCore
import Synchronization
import Testing

@testable import Snapshotter

@Suite("The options of overlays above mounted layers")
struct OverlayOptionTests {
    private let rig: Rig
    private let top: String
    private let forBuildKit = "xino=on,upperdir=/v/upper,workdir=/v/work"

    init() async throws {
        rig = try Rig()
        top = try await rig.pull(rig.addOCIImage(1, layers: [10, 11]).labels)
    }

    /// Commits an unpacked layer, which is snapshot 3.
    private func commit() async throws -> String {
        _ = try await rig.service.prepare("x", parent: top, labels: [:])
        try await rig.service.commit("x", as: "X", parent: "", labels: [:])
        return "X"
    }

    @Test("containers and BuildKit's steps have one lower directory per layer, and xino")
    func active() async throws {
        for (id, key, xino) in [(3, "c", "xino=on"), (4, "moby/9/x3k1v0q8w7e6r5t4y3u2i1o0p", forBuildKit)] {
            #expect(
                try await rig.service.prepare(key, parent: top, labels: [:]).map(\.options) == [
                    ["index=off", xino, "workdir=/s/\(id)/work", "upperdir=/s/\(id)/fs", "lowerdir=/l/2:/l/1"]
                ])
        }
    }

    @Test("a view has an upper directory only where unpacked layers need one for their inode numbers")
    func views() async throws {
        let mixed = try await rig.service.view("m", parent: try await commit(), labels: [:])
        #expect(mixed.first?.options[2...4] == ["ro", "workdir=/s/4/work", "upperdir=/s/4/fs"])
        let pure = try await rig.service.view("v", parent: top, labels: [:])
        #expect(pure.map(\.options) == [["index=off", "xino=on", "lowerdir=/l/2:/l/1"]])
        #expect(rig.host.state.withLock { $0.made.keys.sorted() } == [3, 4])
    }

    @Test("the lower directories of BuildKit's view end with those of its parent's, also above a single layer")
    func buildKit() async throws {
        let base = try #require(try await rig.service.stat(top).parent)
        for (parent, lowers) in [(base, "/l/1"), (top, "/l/2:/l/1"), (try await commit(), "/s/3/fs:/l/2:/l/1")] {
            let view = try await rig.service.view("moby/9/\(parent)-view", parent: parent, labels: [:])
            #expect(view.map(\.options) == [["index=off", "lowerdir=\(lowers):/v/empty,\(forBuildKit)"]])
        }
    }

    @Test("overlays end with the empty file systems, and BuildKit's views with a number that their parents have too")
    func padding() async throws {
        rig.host.state.withLock { ($0.padding.needed, $0.padding.uniform) = (2, 3) }
        let base = try #require(try await rig.service.stat(top).parent)
        let mapping = Dictionary(
            uniqueKeysWithValues: ["uid", "gid"].map { ("containerd.io/snapshot/\($0)mapping", "0:200000:65536") })
        var found = try await rig.service.prepare("c", parent: top, labels: [:])
        found += try await rig.service.prepare("u", parent: top, labels: mapping)
        found += try await rig.service.view("v", parent: top, labels: [:])
        found += try await rig.service.view("moby/9/b-view", parent: base, labels: [:])
        found += try await rig.service.view("bound", parent: base, labels: [:])
        rig.host.state.withLock { $0.mapsPadding = false }
        found += try await rig.service.mounts("u")
        #expect(
            found.map(\.options.last) == [
                "lowerdir=/l/2:/l/1:/e/0:/e/1", "lowerdir=/m/4/2:/m/4/1:/m/4/e/0:/m/4/e/1",
                "lowerdir=/l/2:/l/1:/e/0:/e/1", "lowerdir=/l/1:/e/0:/e/1:/e/2:/v/empty,\(forBuildKit)", "rbind",
                "lowerdir=/m/4/2:/m/4/1",
            ])
    }

    @Test(
        "up to 200 layers have room for their empty file systems, and a deeper stack is mounted without",
        arguments: [(128, 128, 256), (200, 56, 256), (255, 1, 255), (256, 256, 256)])
    func deepStacks(layers: Int, needed: Int, expected: Int) {
        let store = "/var/lib/chunkd/gate"
        let lowers = (0..<layers).map { "\(store)/lower/\(900_000 + $0)/fs" }
        let all = SnapshotMount.pad(lowers, with: needed, in: store + "/empty", for: store + "/snapshots/999999")
        #expect(all.count == expected && all.starts(with: lowers))
    }

    @Test("only existing directories are migrated, and only calls for which containerd holds no lock wait for that")
    func migrations() async throws {
        _ = try await rig.service.prepare("c", parent: try await commit(), labels: [:])
        rig.host.state.withLock { $0.needsMetacopy = true }
        #expect(try await rig.service.mounts("c").first?.options.prefix(3) == ["index=off", "xino=on", "metacopy=on"])
        _ = try await rig.service.view("v", parent: "X", labels: [:])
        let asked = rig.host.state.withLock { $0.migrations }
        #expect(asked.map(\.ids) == [[4, 3, 2, 1], [4, 3, 2, 1], [3, 2, 1]])
        #expect(asked.map(\.mayWait) == [false, true, false])
    }

    @Test("the layers of a view stay mounted, and those of a stopped container need not")
    func keptLayers() async throws {
        _ = try await rig.service.view("v", parent: try #require(try await rig.service.stat(top).parent), labels: [:])
        _ = try await rig.service.prepare("c", parent: top, labels: [:])
        try await rig.service.mountLayersOfViews()
        #expect(rig.host.state.withLock { $0.lastMounted } == [1])
    }
}
