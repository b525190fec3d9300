import TestSupport

@testable import ImageFormat

/// Layers with a file system each, and what overlayfs shows of them.
struct StackedLayers: LowerLayers {
    /// The nearest first.
    private(set) var trees: [BootstrapTree] = []

    init(archives: [[UInt8]]) throws {
        for archive in archives {
            let layer = try SplitLayer(archive)
            var tree = LayerTree(above: self)
            tree.begin(device: 1)
            for entry in layer.entries { try tree.apply(entry) }
            let size = UInt64(layer.device.count)
            let bootstrap = try BootstrapWriter.write(tree.fileTree(), devices: [.init(size: size)])
            trees.insert(try BootstrapTree(bootstrap, devices: [size]), at: 0)
        }
    }

    var count: Int { trees.count }

    func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry? {
        do { return try trees[layer].layerEntry(at: path) } catch { throw LayerError(.conflict, "\(error)") }
    }

    /// One line for each path.
    func listing() throws -> [String: String] {
        try Self.listing(
            trees.compactMap { tree in try tree.child(Array("fs".utf8), of: tree.root).map { (tree, $0) } })
    }

    /// - Parameter directories: those of one path, the nearest first.
    static func listing(_ directories: [(tree: BootstrapTree, node: UInt64)], at path: String = "") throws -> [String:
        String]
    {
        var lines: [String: String] = [:]
        for name in Set(try directories.flatMap { try $0.tree.entries(of: $0.node).map(\.name) }) {
            let child = path + "/" + String(decoding: name, as: UTF8.self)
            var merged: [(tree: BootstrapTree, node: UInt64)] = []
            for (tree, parent) in directories {
                guard let number = try tree.child(name, of: parent) else { continue }
                let node = try tree.node(number)
                let all = try tree.attributes(of: number)
                let xattrs = all.filter { !$0.name.starts(with: "trusted.overlay.".utf8) }
                if node.type == .characterDevice, node.device == .init(major: 0, minor: 0) { break }
                if merged.isEmpty {
                    let content = node.type == .symlink ? "\(try tree.target(ofLink: number))" : "\(node.size)"
                    lines[child] =
                        "\(node.type) \(node.permissions) \(node.uid):\(node.gid) \(node.seconds) "
                        + "\(node.type == .directory ? "" : content) \(xattrs)"
                }
                guard node.type == .directory else { break }
                merged.append((tree, number))
                if all.count > xattrs.count { break }
            }
            lines.merge(try listing(merged, at: child)) { $1 }
        }
        return lines
    }
}
