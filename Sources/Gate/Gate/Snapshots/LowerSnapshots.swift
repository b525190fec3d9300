import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// The snapshots below a new layer: other layers, read from their bootstraps, and directories that containerd has
/// unpacked. Each is opened when it is first needed, which for most layers is never.
final class LowerSnapshots: LowerLayers {
    private enum Source {
        case layer(BootstrapTree)
        case directory(File)
    }

    private let ids: [UInt64]
    private let store: Store
    private let turn: ImageTurn
    private let budget: BuildBudget
    private var sources: [Int: Source] = [:]
    /// Why a snapshot could not be read. That is no fault of the new layer.
    private(set) var failure: StoreError?

    /// - Parameter turn: taken to load a layer, which must not overlap its removal.
    init(_ ids: [UInt64], in store: Store, turn: ImageTurn, budget: BuildBudget) {
        self.ids = ids
        self.store = store
        self.turn = turn
        self.budget = budget
    }

    var count: Int { ids.count }

    func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry? {
        do {
            let source: Source = try sources[layer] ?? open(ids[layer])
            sources[layer] = source
            switch source {
            case .layer(let tree): return try tree.layerEntry(at: path)
            case .directory(let root): return try Self.entry(at: Array(path.joined(separator: "/".utf8)), in: root)
            }
        } catch {
            let errno: Int32 = (error as? StoreError)?.isDamage == true ? ENOENT : EIO
            failure = StoreError(.system, "snapshot \(ids[layer]) below the layer: \(error)", errno: errno)
            throw LayerError(.conflict, "\(error)")
        }
    }

    private func open(_ id: UInt64) throws -> Source {
        guard let digest: Digest = LayerLinks(store.directory).image(of: id) else {
            return .directory(
                try Directory.open("\(id)/fs", beneath: Directory.open(store.directory.root + "/snapshots")))
        }
        let image: StoredImage = try turn.withLock { [store] _ throws(StoreError) in try store.images.image(digest) }
        try budget.charge(reading: image.bootstrapSize)
        var bytes: [UInt8] = []
        try store.records.withBootstrap(of: image) { bytes = Array($0) }
        return .layer(try BootstrapTree(bytes, devices: image.blobs.map(\.boundaries.rawSize)))
    }

    /// The kernel follows no symbolic link here. `LayerTree` resolves them within their layer.
    private static func entry(at path: [UInt8], in root: File) throws(SystemError) -> LowerEntry? {
        let file: File
        do throws(SystemError) { file = try root.entry(at: path) } catch {
            if [ENOENT, ENAMETOOLONG].contains(error.errno) { return nil }
            throw error
        }
        let status: stat = try file.status()
        if status.st_mode & S_IFMT == S_IFLNK { return .symlink(try file.linkTarget()) }
        guard status.st_mode & S_IFMT == S_IFDIR else { return .other }
        // The label is the node's, not the image's.
        let xattrs = try Directory.attributes(of: Array("/proc/self/fd/\(file.descriptor)/.".utf8CString))
            .filter { !$0.name.elementsEqual("security.selinux".utf8) }
        return .directory(
            FileTree.Attributes(
                permissions: UInt16(status.st_mode & 0o7777), uid: status.st_uid, gid: status.st_gid,
                seconds: UInt64(clamping: status.st_mtim.tv_sec), nanoseconds: UInt32(clamping: status.st_mtim.tv_nsec),
                xattrs: xattrs.map { FileTree.Xattr(name: $0.name, value: $0.value) }))
    }
}
