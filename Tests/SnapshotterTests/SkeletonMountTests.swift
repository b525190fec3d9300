import ChunkCore
import Synchronization
import Testing

@testable import Snapshotter

@Suite("Mounts with and without skeletons")
struct SkeletonMountTests {
    private let rig: Rig
    private let top: String

    init() async throws {
        rig = try Rig()
        top = try await rig.pull(rig.addOCIImage(1, layers: [10, 11]).labels)
    }

    private func options(_ key: String, labels: [String: String] = [:]) async throws -> [String] {
        try await rig.service.prepare(key, parent: top, labels: labels).flatMap(\.options).filter {
            !$0.hasPrefix("workdir=") && !$0.hasPrefix("upperdir=")
        }
    }

    @Test("no mount has xino without skeletons, since JavaScript could not tell its files apart")
    func withoutSkeletons() async throws {
        rig.host.state.withLock { $0.skeletons = .missing }
        #expect(try await options("a") == ["index=off", "xino=off", "metacopy=on", "lowerdir=/l/2:/l/1"])
        rig.host.state.withLock { $0.skeletons = .unsupported }
        #expect(try await options("b") == ["index=off", "xino=off", "lowerdir=/l/2:/l/1"])
    }

    @Test("only calls for which containerd holds no lock wait for large skeletons, and an unpack for none")
    func waiting() async throws {
        _ = try await options("c")
        _ = try await rig.service.mounts("c")
        _ = try await rig.service.view("v", parent: top, labels: [:])
        #expect(
            try await options("moby/7/extract-123-abcd sha256:00") == ["index=off", "xino=off", "lowerdir=/l/2:/l/1"])
        #expect(rig.host.state.withLock { $0.skeletonWaits } == [false, true, false])
    }

    @Test("a view has an upper directory, and is read-only")
    func view() async throws {
        let mounts = try await rig.service.view("v", parent: top, labels: [:])
        #expect(mounts.first?.options[3...5] == ["ro", "workdir=/s/3/work", "upperdir=/s/3/fs"])
        #expect(rig.host.state.withLock { $0.made[3] } != nil)
    }

    @Test("BuildKit gets no overlay with metacopy, which it could not mount")
    func buildKit() async throws {
        let key = "moby/9/x3k1v0q8w7e6r5t4y3u2i1o0p"
        rig.host.state.withLock { $0.skeletons = .missing }
        #expect(
            try await rig.service.prepare(key, parent: top, labels: [:]) == [.init(showing: "/v/3", isWritable: true)])
        let view = try await rig.service.view("moby/10/\(top)-view", parent: top, labels: [:])
        #expect(view == [.init(showing: "/v/4", isWritable: false)])
        rig.host.state.withLock { $0.hasViews = false }
        #expect(
            try await rig.service.mounts(key).first?.options.prefix(3) == [
                "index=off", "xino=off", "workdir=/s/3/work",
            ])
    }

    @Test("the lower directories of BuildKit's view end with those of its parent's, also above a single layer")
    func plainViews() async throws {
        rig.host.state.withLock { $0.isPlain = true }
        let base = try #require(try await rig.service.stat(top).parent)
        let lower = try await rig.service.view("moby/9/\(base)-view", parent: base, labels: [:])
        let upper = try await rig.service.view("moby/10/\(top)-view", parent: top, labels: [:])
        #expect(lower.map(\.options) == [["index=off", "lowerdir=/l/1:/v/e,xino=off"]])
        #expect(upper.map(\.options) == [["index=off", "lowerdir=/l/2:/l/1:/v/e,xino=off"]])
    }

    @Test("127 layers fit with their skeletons until the snapshots' numbers have seven digits")
    func onePage() async throws {
        func fits(from first: Int) -> Bool {
            let gate = "/var/lib/chunkd/gate"
            let lowers = (first..<first + 127).flatMap { ["\(gate)/lower/\($0)s", "\(gate)/lower/\($0)/fs"] }
            return SnapshotMount.fits(lowers, below: "\(gate)/snapshots/\(first + 127)")
        }
        #expect(fits(from: 1) && fits(from: 999_000) && !fits(from: 1_000_000))
    }
}
