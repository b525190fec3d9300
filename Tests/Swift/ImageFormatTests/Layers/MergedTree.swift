import TestSupport
import Testing

@testable import ImageFormat

/// The tree that layers amount to, by path.
struct MergedTree {
    let tree: FileTree
    /// Numbers of inodes.
    private(set) var inodes: [String: Int] = ["": 0]

    /// Also writes the bootstrap, has it checked, and compares it with an overlay of the single layers.
    init(_ layers: TarArchive...) throws { try self.init(archives: layers.map(\.whole)) }

    init(archives: [[UInt8]]) throws {
        var merged = LayerTree()
        var devices: [UInt64] = []
        for archive in archives {
            let layer = try SplitLayer(archive)
            devices.append(UInt64(layer.device.count))
            merged.begin(device: UInt16(devices.count))
            for entry in layer.entries { try merged.apply(entry) }
        }
        tree = merged.fileTree()
        let bootstrap = try BootstrapWriter.write(tree, devices: devices.map { .init(size: $0) })
        let whole = try BootstrapTree(bootstrap, devices: devices)
        let (expected, found) = (
            try StackedLayers.listing([(whole, whole.root)]), try StackedLayers(archives: archives).listing()
        )
        let differences = Set(expected.keys).union(found.keys).filter { expected[$0] != found[$0] }.sorted()
        #expect(differences.prefix(3).map { "\($0): \(expected[$0] ?? "none"), stacked \(found[$0] ?? "none")" } == [])
        var pending = [("", 0)]
        while let (path, number) = pending.popLast() {
            guard case .directory(let directory) = tree.inodes[number].body else { continue }
            for entry in directory.entries where entry.inode >= 0 {
                let name = path + (path.isEmpty ? "" : "/") + String(decoding: entry.name, as: UTF8.self)
                inodes[name] = entry.inode
                pending.append((name, entry.inode))
            }
        }
    }

    /// All paths but the root, sorted.
    var paths: [String] { inodes.keys.filter { !$0.isEmpty }.sorted() }

    subscript(path: String) -> FileTree.Node? { inodes[path].map { tree.inodes[$0] } }

    func attributes(_ path: String) -> FileTree.Attributes? { self[path]?.attributes }

    /// The type of a file with its size, target or number.
    func body(_ path: String) -> String {
        switch self[path]?.body {
        case nil: "nothing"
        case .directory: "directory"
        case .file(let size, _): "file of \(size)"
        case .symlink(let target): "link to " + String(decoding: target, as: UTF8.self)
        case .characterDevice(let device): "character device \(device.major):\(device.minor)"
        case .blockDevice(let device): "block device \(device.major):\(device.minor)"
        case .fifo: "fifo"
        case .socket: "socket"
        }
    }
}
