internal import Containerd
internal import LinuxSystem
internal import NodePlan

/// Replaces the hard links of adopted layers with copies, which restores their files' link counts:
/// docs/internals/formats/node.md, "Separation". Nothing waits for it.
struct LayerSeparation {
    private struct Side {
        let snapshotter: String
        let directory: LayerDirectory
        /// The snapshots and mounts that may use the former tree; nil until they are listed.
        var formerUsers: Set<String>?
    }

    private let client: ContainerdClient
    private let files: NodeFiles
    private let minFreePercent: Int
    private let log = InstallLog()
    /// The layers that were found in both snapshotters, with overlayfs's side first.
    private var layers: [String: [Side]] = [:]
    private var separate: Set<String> = []
    /// A copy is too costly to fail every minute. The next pod tries again.
    private var failed: Set<String> = []

    private static let snapshotters: [String] = ["overlayfs", "chunkd"]
    /// The kubelet cannot collect the copy of an image in use, so copies stay far from its thresholds.
    private static let leastFreePercent: Int = 25
    /// cp keeps the path of every linked file, within the container's memory limit of 256 MiB.
    private static let maxFiles: Double = 400_000

    init(client: ContainerdClient, files: NodeFiles, minFreePercent: Int) {
        self.client = client
        self.files = files
        self.minFreePercent = max(minFreePercent, Self.leastFreePercent)
    }

    /// Why a layer of this size is not copied.
    static func refusal(of size: DiskBudget.Amount, in room: DiskBudget) -> String? {
        var room: DiskBudget = room
        return size.inodes > maxFiles ? "it has too many files" : room.take(["layer": size])
    }

    /// The first pause leaves the disk to a new node's first pods.
    mutating func run(every interval: Duration) async throws {
        while true {
            try await Task.sleep(for: interval)
            do { try await pass() } catch { note(error) }
        }
    }

    private mutating func pass() async throws {
        let theirs: SnapshotTree = try await tree(of: "overlayfs")
        let ours: SnapshotTree = try await tree(of: "chunkd")
        let common: Set<String> = theirs.committed.intersection(ours.committed)
        for (name, sides) in layers where !sides.allSatisfy({ files.exists($0.directory.path) }) {
            separate.remove(name)
            failed.remove(name)
            if common.contains(name) || !sides.contains(where: \.directory.hasFormerTree) { layers[name] = nil }
        }
        // A whole pause after the exchange: chunkgate opens a layer's directory before containerd lists the snapshot above.
        try await removeFormerTrees(of: Self.snapshotters)
        let used = Set<String>(theirs.users.keys).union(ours.users.keys)
        for name in common.intersection(used).sorted() + common.subtracting(used).sorted()
        where !separate.contains(name) && !failed.contains(name) {
            do { try await copyIfShared(name) } catch { note(error) }
        }
    }

    private mutating func copyIfShared(_ name: String) async throws {
        if layers[name] == nil { layers[name] = try await locate(name) }
        guard let sides: [Side] = layers[name] else { return }
        guard sides.count == 2, try sides[0].directory.sharesFiles(with: sides[1].directory) else {
            separate.insert(name)
            return
        }
        let usage: WireUsageResponse = try await client.usage(of: name, in: "overlayfs")
        let room: DiskBudget = try files.budget(
            at: sides[0].directory.path, minFreePercent: minFreePercent, isForLinks: false)
        let size = DiskBudget.Amount(bytes: Double(usage.size), inodes: Double(usage.inodes))
        if let reason: String = Self.refusal(of: size, in: room) {
            return log.sayOnce("the files of layer \(name) keep doubled link counts: \(reason)")
        }
        // Replacing an unused side also corrects the containers of the other. If both are used, new containers come first.
        let index: Int = try await tree(of: "overlayfs").users[name] == nil ? 0 : 1
        let directory: LayerDirectory = sides[index].directory
        guard !directory.hasFormerTree else { return }
        layers[name]?[index].formerUsers = nil
        failed.insert(name)
        try await LayerCopy.onThread { try directory.replaceWithCopy() }
        failed.remove(name)
        try await removeFormerTrees(of: ["overlayfs"])
    }

    /// Only overlayfs's side if chunksnap's is a mount, and so has no links.
    private func locate(_ name: String) async throws -> [Side] {
        var sides: [Side] = []
        for snapshotter in Self.snapshotters {
            let key: String = Adoption.key
            let view: [WireMount] = try await client.prepare(key, parent: name, in: snapshotter, isView: true)
            try await client.removeSnapshot(key, from: snapshotter)
            // A native image's mount has no such directory.
            guard let path: String = try? Adoption.directories(view, option: "lowerdir=").first,
                sides.allSatisfy({ files.shareMount($0.directory.path, path) })
            else { break }
            let directory = LayerDirectory(path: path, files: files)
            try await LayerCopy.onThread { try directory.removeDraft() }
            sides.append(Side(snapshotter: snapshotter, directory: directory))
        }
        return sides
    }

    /// The users are listed after the exchange, so any snapshot that is missing there mounts the copy.
    private mutating func removeFormerTrees(of snapshotters: [String]) async throws {
        let waiting: [(name: String, index: Int, side: Side)] = layers.flatMap { name, sides in
            sides.enumerated().filter { $1.directory.hasFormerTree }.map { (name, $0, $1) }
        }
        var trees: [String: SnapshotTree] = [:]
        for (name, index, side) in waiting where snapshotters.contains(side.snapshotter) {
            if trees[side.snapshotter] == nil { trees[side.snapshotter] = try await self.tree(of: side.snapshotter) }
            // A list without the layer says nothing about its users.
            guard let tree: SnapshotTree = trees[side.snapshotter], tree.committed.contains(name) else { continue }
            let current: Set<String> = try side.directory.mountPoints().union(tree.users[name] ?? [])
            let users: Set<String> = side.formerUsers?.intersection(current) ?? current
            layers[name]?[index].formerUsers = users.isEmpty ? nil : users
            guard users.isEmpty else { continue }
            do { try await LayerCopy.onThread { try side.directory.removeFormerTree() } } catch { note(error) }
        }
    }

    private func tree(of snapshotter: String) async throws -> SnapshotTree {
        SnapshotTree(try await client.snapshots(of: snapshotter).map { ($0.name, $0.parent, $0.kind == .committed) })
    }

    /// An image can be removed at any moment, and chunksnap may not be registered.
    private func note(_ error: any Error) {
        let code: RPCError.Code? = (error as? RPCError)?.code
        guard code != .notFound, code != .invalidArgument else { return }
        ToleratedErrors.note("cannot replace the hard links of adopted layers", error, mayBeMissing: true)
    }
}

/// The layers of one snapshotter, and the snapshots that can mount them.
struct SnapshotTree {
    let committed: Set<String>
    /// The active snapshots and views above each layer that has any.
    private(set) var users: [String: Set<String>] = [:]

    init(_ snapshots: [(name: String, parent: String, isCommitted: Bool)]) {
        let parents = Dictionary(snapshots.filter(\.isCommitted).map { ($0.name, $0.parent) }) { first, _ in first }
        committed = Set(parents.keys)
        for user in snapshots where !user.isCommitted {
            for layer in sequence(first: user.parent, next: { parents[$0] }).prefix(snapshots.count) where layer != "" {
                users[layer, default: []].insert(user.name)
            }
        }
    }
}
