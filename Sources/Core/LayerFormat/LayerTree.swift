package import ErofsFormat

/// The tree of an image, made of its layers from the first to the last as containerd's overlay snapshotter shows them.
///
/// containerd unpacks each layer into a directory of its own, and overlayfs shows them all. Here, a node remembers the
/// last layer that has it, which stands for that directory: `layer == current` means that the layer being applied has
/// the name itself. Differences are in docs/internals/formats/lazy.md. Value type; one user at a time.
package struct LayerTree {
    /// Limit of symbolic links that the path of one entry may lead through (path_resolution(7)).
    private static let maxLinks = 40
    /// Limit of names that the paths of all entries may lead through. A path is walked only where it differs from the one
    /// before, so an archive of 4 million entries needs less.
    private static let maxSteps = 64 << 20
    private static let maxName = 255
    private static let maxTarget = 4095
    /// Memory of a node without its name, about.
    private static let sizeOfNode = 256

    private struct Node {
        let name: [UInt8]
        let parent: Int32
        let inode: Int32
        let isDirectory: Bool
        /// The last layer that has the name, or the one that removed it.
        var layer: Int32
        var isAlive = true
        /// The last layer that hides what earlier ones have in the directory.
        var opaqueLayer: Int32 = 0
        var firstChild: Int32 = -1
        var next: Int32 = -1
    }

    /// An inode's body. The entries of directories are in `nodes`.
    private struct Content {
        var attributes: FileTree.Attributes
        /// Nil for a directory.
        var body: FileTree.Body?
    }

    private static let root: Int32 = 0

    private var nodes: [Node] = []
    private var names = NameIndex()
    private var contents: [Content] = []
    private var current: Int32 = 0
    private var device: UInt16 = 0
    private var steps = 0
    private let maxSize: Int
    private var size = 0
    /// The directory of the last entry. Most entries follow others of their directory.
    private var lastParent: (path: ArraySlice<UInt8>, node: Int32)?

    /// The root directory belongs to root, with mode 0755, whatever the layers say: containerd makes it itself.
    ///
    /// - Parameter maxSize: limit of memory in bytes, about. The default is enough for 4 million names.
    package init(maxSize: Int = 1 << 30) {
        self.maxSize = maxSize
        nodes.append(Node(name: [], parent: 0, inode: 0, isDirectory: true, layer: 0))
        contents.append(Content(attributes: Self.implied, body: nil))
    }

    /// Attributes of a directory that no layer lists.
    private static let implied = FileTree.Attributes(permissions: 0o755)

    /// Begins the next layer. `device` is the number of its device; 0 for a layer without data.
    package mutating func begin(device: UInt16) {
        current += 1
        self.device = device
        nodes[Int(Self.root)].layer = current
        lastParent = nil
    }

    // MARK: - Entries

    package mutating func apply(_ entry: LayerEntry) throws(LayerError) {
        let (directory, name) = EntryPath.split(entry.path)
        guard !name.isEmpty else { return }
        let parent = try self.parent(directory)
        if name.starts(with: Whiteout.prefix) { return apply(Whiteout(name), in: parent) }
        if case .characterDevice(let device) = entry.kind, device.major == 0, device.minor == 0 {
            // To overlayfs, this device is a whiteout.
            return apply(.file(name), in: parent)
        }
        guard name.count <= Self.maxName else {
            throw LayerError(.unsupported, "\(LayerError.quote(entry.path)): a name of \(name.count) bytes")
        }
        try charge(entry)
        let known = child(parent, name[...])
        if case .hardLink(let path) = entry.kind {
            let inode = try target(of: path, entry)
            if let known, nodes[Int(known)].inode == inode { return merge(entry.attributes, into: inode) }
            if let known { remove(known) }
            merge(entry.attributes, into: inode)
            return insert(name, inode, in: parent)
        }
        if let known, isDirectory(known), case .directory = entry.kind {
            let inode = Int(nodes[Int(known)].inode)
            if nodes[Int(known)].layer == current {
                merge(entry.attributes, into: Int32(inode))
            } else {
                contents[inode].attributes = entry.attributes
                nodes[Int(known)].layer = current
            }
            return
        }
        if let known { remove(known) }
        var content = Content(attributes: entry.attributes, body: body(of: entry))
        if case .symlink(let target) = content.body {
            guard (1...Self.maxTarget).contains(target.count) else {
                throw LayerError(.unsupported, "\(LayerError.quote(entry.path)) has a target of \(target.count) bytes")
            }
            content.attributes.permissions = 0o777
        }
        contents.append(content)
        insert(name, Int32(contents.count - 1), in: parent)
    }

    /// Bounds the memory that entries take.
    private mutating func charge(_ entry: LayerEntry) throws(LayerError) {
        for xattr in entry.attributes.xattrs { size += Self.sizeOfNode + xattr.name.count + xattr.value.count }
        switch entry.kind {
        case .file(_, let extents): size += extents.count * MemoryLayout<FileTree.Extent>.stride
        case .symlink(let target): size += target.count
        default: break
        }
        guard size <= maxSize else {
            throw LayerError(.limitExceeded, "the image has too many files, or too many extended attributes")
        }
    }

    private func body(of entry: LayerEntry) -> FileTree.Body? {
        switch entry.kind {
        case .file(let size, let extents):
            return .file(
                size: size,
                extents.map { .init(fileBlock: $0.fileBlock, device: device, block: $0.block, count: $0.count) })
        case .symlink(let target): return .symlink(target)
        case .characterDevice(let number): return .characterDevice(number)
        case .blockDevice(let number): return .blockDevice(number)
        case .fifo: return .fifo
        case .directory, .hardLink: return nil
        }
    }

    /// Gives an inode of this layer the attributes of a further entry. Extended attributes are added.
    private mutating func merge(_ new: FileTree.Attributes, into inode: Int32) {
        var attributes = new
        var xattrs = contents[Int(inode)].attributes.xattrs
        // containerd sets the owner again, and Linux then removes the capabilities of a file.
        if contents[Int(inode)].body != nil { xattrs.removeAll { $0.name == Self.capability } }
        attributes.xattrs = PaxRecords.withoutRepetition(xattrs + new.xattrs)
        if case .symlink = contents[Int(inode)].body { attributes.permissions = 0o777 }
        contents[Int(inode)].attributes = attributes
    }
    private static let capability = Array("security.capability".utf8)

    /// The inode that a hard link names. Only files of the same layer can be linked to: containerd refuses others, since
    /// they are in another directory.
    private mutating func target(of path: [UInt8], _ entry: LayerEntry) throws(LayerError) -> Int32 {
        let (directory, name) = EntryPath.split(path)
        if let parent = try walk(directory, in: .currentLayer), let node = child(parent, name[...]),
            nodes[Int(node)].layer == current, !isDirectory(node)
        {
            return nodes[Int(node)].inode
        }
        throw LayerError(
            .conflict, "\(LayerError.quote(entry.path)) is a link to \(LayerError.quote(path)), which the layer has not"
        )
    }

    // MARK: - Whiteouts

    private mutating func apply(_ whiteout: Whiteout, in parent: Int32) {
        switch whiteout {
        case .ignored: return
        case .opaque: hideEarlier(in: parent)
        case .file(let name):
            guard let node = child(parent, name[...]) else { return }
            // A whiteout never hides what its own layer has.
            if nodes[Int(node)].layer != current { remove(node) } else if isDirectory(node) { hideEarlier(in: node) }
        }
    }

    /// Removes everything in a directory that only earlier layers have.
    private mutating func hideEarlier(in directory: Int32) {
        var pending = [directory]
        while let directory = pending.popLast() {
            // A second marker of a layer finds nothing more.
            guard nodes[Int(directory)].opaqueLayer < current else { continue }
            nodes[Int(directory)].opaqueLayer = current
            var child = nodes[Int(directory)].firstChild
            while child >= 0 {
                if nodes[Int(child)].isAlive {
                    if nodes[Int(child)].layer != current {
                        remove(child)
                    } else if isDirectory(child) {
                        pending.append(child)
                    }
                }
                child = nodes[Int(child)].next
            }
        }
    }

    // MARK: - Paths

    private mutating func parent(_ path: ArraySlice<UInt8>) throws(LayerError) -> Int32 {
        if let last = lastParent, last.path == path { return last.node }
        guard let node = try walk(path, in: .newLayer) else { return Self.root }
        lastParent = (path, node)
        return node
    }

    /// The names that a path may lead through.
    private enum Scope {
        case currentLayer
        /// Those of the current layer. Directories that it does not list are added to it.
        case newLayer
        case allLayers
    }

    /// The directory at a path, or nil. Symbolic links are followed, and never lead out of the tree. `start` is the way
    /// from the root to the directory where the path begins.
    private mutating func walk(
        _ path: ArraySlice<UInt8>, from start: [Int32] = [root], in scope: Scope
    ) throws(LayerError) -> Int32? {
        var todo = Array(EntryPath.normalized(path).reversed())
        var way = start
        var links = 0
        while let name = todo.popLast() {
            steps += 1
            guard steps <= Self.maxSteps else {
                throw LayerError(.limitExceeded, "the paths of the layers are too long")
            }
            if name.elementsEqual([0x2E, 0x2E]) {
                if way.count > 1 { way.removeLast() }
                continue
            }
            let known = child(way[way.count - 1], name)
            guard let known, scope == .allLayers || nodes[Int(known)].layer == current else {
                guard scope == .newLayer else { return nil }
                way.append(try imply(Array(name), known, way))
                continue
            }
            switch contents[Int(nodes[Int(known)].inode)].body {
            case nil: way.append(known)
            case .symlink(let target):
                links += 1
                guard links <= Self.maxLinks else {
                    throw LayerError(.conflict, "too many symbolic links in the path \(LayerError.quote(Array(path)))")
                }
                if target.first == UInt8(ascii: "/") { way = [Self.root] }
                let parts = target.split(separator: UInt8(ascii: "/")).filter { !$0.elementsEqual([0x2E]) }
                todo += parts.reversed()
            default:
                guard scope == .newLayer else { return nil }
                throw LayerError(.conflict, "\(LayerError.quote(Array(path))) leads through a file")
            }
        }
        return way.last
    }

    /// Adds a directory to the current layer that it does not list. `known` is what earlier layers have there, `way`
    /// leads to its parent.
    private mutating func imply(_ name: [UInt8], _ known: Int32?, _ way: [Int32]) throws(LayerError) -> Int32 {
        let parent = way[way.count - 1]
        if let known, isDirectory(known) {
            nodes[Int(known)].layer = current
            return known
        }
        if let hidden = newest(parent, name[...]), !nodes[Int(hidden)].isAlive,
            nodes[Int(hidden)].layer == current, isDirectory(hidden)
        {
            // A directory that this layer has hidden comes back with its attributes, and empty.
            nodes[Int(hidden)].isAlive = true
            hideEarlier(in: hidden)
            return hidden
        }
        var attributes = Self.implied
        if let known {
            // A directory takes the place of a symbolic link, with the attributes of the link's target.
            if let model = try walk(name[...], from: way, in: .allLayers) {
                attributes = contents[Int(nodes[Int(model)].inode)].attributes
            }
            remove(known)
        }
        contents.append(Content(attributes: attributes, body: nil))
        insert(name, Int32(contents.count - 1), in: parent)
        return nodes[Int(parent)].firstChild
    }

    // MARK: - Nodes

    private func child(_ parent: Int32, _ name: ArraySlice<UInt8>) -> Int32? {
        newest(parent, name).flatMap { nodes[Int($0)].isAlive ? $0 : nil }
    }

    /// The last node with this name, perhaps a removed one.
    private func newest(_ parent: Int32, _ name: ArraySlice<UInt8>) -> Int32? {
        names.node(at: place(NameIndex.hash(parent, name), parent, name))
    }

    private func place(_ hash: UInt32, _ parent: Int32, _ name: ArraySlice<UInt8>) -> Int {
        names.place(hash) { nodes[Int($0)].parent == parent && nodes[Int($0)].name[...] == name }
    }

    private func isDirectory(_ node: Int32) -> Bool { nodes[Int(node)].isDirectory }

    private mutating func insert(_ name: [UInt8], _ inode: Int32, in parent: Int32) {
        let isDirectory = contents[Int(inode)].body == nil
        var node = Node(name: name, parent: parent, inode: inode, isDirectory: isDirectory, layer: current)
        node.next = nodes[Int(parent)].firstChild
        nodes.append(node)
        let number = Int32(nodes.count - 1)
        nodes[Int(parent)].firstChild = number
        let hash = NameIndex.hash(parent, name[...])
        names.put(number, hash, at: place(hash, parent, name[...]))
        size += Self.sizeOfNode + name.count
    }

    /// Removes a name with everything beneath it.
    private mutating func remove(_ node: Int32) {
        nodes[Int(node)].isAlive = false
        nodes[Int(node)].layer = current
        switch contents[Int(nodes[Int(node)].inode)].body {
        // The path of the last entry may lead through it.
        case nil, .symlink: lastParent = nil
        default: break
        }
    }

    // MARK: - Result

    /// The whole tree.
    package func fileTree() -> FileTree {
        var numbers = [Int32](repeating: -1, count: contents.count)
        var tree = FileTree(inodes: [.init(contents[0].attributes, .directory(.init([])))])
        numbers[0] = 0
        var pending = [(node: Self.root, inode: 0)]
        while let (directory, inode) = pending.popLast() {
            var entries: [FileTree.Entry] = []
            var child = nodes[Int(directory)].firstChild
            while child >= 0 {
                let node = nodes[Int(child)]
                if node.isAlive {
                    if numbers[Int(node.inode)] < 0 {
                        numbers[Int(node.inode)] = Int32(tree.inodes.count)
                        let content = contents[Int(node.inode)]
                        tree.inodes.append(.init(content.attributes, content.body ?? .directory(.init([]))))
                        if content.body == nil { pending.append((child, tree.inodes.count - 1)) }
                    }
                    entries.append(.init(name: node.name, inode: Int(numbers[Int(node.inode)])))
                }
                child = node.next
            }
            tree.inodes[inode].body = .directory(.init(entries))
        }
        return tree
    }
}
