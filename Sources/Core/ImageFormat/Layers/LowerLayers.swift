/// What a layer has at a path, as far as directories that a higher layer does not list are concerned.
package enum LowerEntry: Equatable, Sendable {
    case directory(FileTree.Attributes)
    case symlink([UInt8])
    /// A whiteout or any other type of file. It ends the search.
    case other
}

/// The layers below one that gets a file system of its own. They are consulted only for directories that it does not list.
package protocol LowerLayers {
    var count: Int { get }

    /// - Parameters:
    ///   - path: names, of which all but the last are directories of that layer.
    ///   - layer: 0 is the nearest.
    /// - Returns: nil if the layer has nothing there.
    func entry(at path: [[UInt8]], in layer: Int) throws(LayerError) -> LowerEntry?
}

extension BootstrapTree {
    /// What the file system of a single layer has at a path.
    package func layerEntry(at path: [[UInt8]]) throws(ErofsError) -> LowerEntry? {
        var number: UInt64 = root
        for name in [Array(LayerTree.directoryName.utf8)] + path {
            guard let child = try child(name, of: number) else { return nil }
            number = child
        }
        let found: Node = try node(number)
        switch found.type {
        case .symlink: return .symlink(try target(ofLink: number))
        case .directory:
            return .directory(
                FileTree.Attributes(
                    permissions: found.permissions, uid: found.uid, gid: found.gid, seconds: found.seconds,
                    nanoseconds: found.nanoseconds, xattrs: try attributes(of: number)))
        default: return .other
        }
    }
}
