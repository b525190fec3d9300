import ChunkCore

/// The tree of an image, made of its layers from the first to the last as containerd's overlay snapshotter shows them.
///
/// containerd unpacks each layer into a directory of its own, and overlayfs shows them all. Here, a node remembers the
/// last layer that has it, which stands for that directory: `layer == current` means that the layer being applied has
/// the name itself. Differences are in docs/internals/formats/lazy.md. Value type; one user at a time.
///
/// A tree with `LowerLayers` takes a single layer, and keeps its whiteouts for overlayfs to apply.
package struct LayerTree {
    /// The directory that has the tree of a single layer. If its file system is not mounted, the path does not exist, and
    /// so cannot be taken for an empty layer.
    package static let directoryName: String = "fs"
    private static let opaque = FileTree.Xattr(
        name: Array("trusted.overlay.opaque".utf8), value: Array("y".utf8))
    private static let whiteout = FileTree.DeviceNumber(major: 0, minor: 0)

    /// Limit of symbolic links that the path of one entry may lead through (path_resolution(7)).
    private static let maxLinks = 40
    /// The default limit of memory, which is enough for 4 million names.
    package static let maxSize: Int = 1 << 30
    private static let maxName = 255
    private static let maxTarget = 4095
    /// Blocks of one extent of a model's file: 1 GiB, so that the kernel's lengths fit in 32 bits.
    private static let maxExtent: UInt32 = 1 << 18
    /// Memory of a node without its name, about.
    private static let sizeOfNode = 256
    /// Approximate memory of a directory in each further layer that has it.
    private static let sizeOfReopening: Int = 64
    /// Limit of the directories that paths create without listing them: so many, and some more for each entry. One path
    /// can imply 2,000, so a small archive could take all the memory and time that the largest image may.
    private static let maxImplied = (base: 1 << 16, perEntry: 8)

    private struct Node {
        let name: [UInt8]
        let parent: Int32
        let inode: Int32
        let isDirectory: Bool
        /// The last layer that has the name, or the one that removed it.
        var layer: Int32
        var isAlive = true
        /// Whether it, or a directory above it, took the place of a name of earlier entries.
        var isReplacement: Bool = false
        /// The last layer that hides what earlier ones have in the directory.
        var opaqueLayer: Int32 = 0
        var firstChild: Int32 = -1
        var next: Int32 = -1
        /// A directory's item in `directories`, for the last layer that has it.
        var item: LayerDirectories.Item = -1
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
    private var directories: LayerDirectories
    private let isSingle: Bool
    /// The lowest layer hides nothing, and overlayfs would list its whiteouts as files.
    private let keepsWhiteouts: Bool
    private var current: Int32 = 0
    private var device: UInt16 = 0
    /// A path is walked only where it differs from the one before, so an ordinary archive runs out of memory first.
    private var steps: StepBudget
    private var impliedLeft = LayerTree.maxImplied.base
    private let maxSize: Int
    /// Its memory in bytes, about.
    package private(set) var size = 0
    /// The directory of the last entry. Most entries follow others of their directory.
    private var lastParent: (path: ArraySlice<UInt8>, node: Int32)?

    /// The root directory belongs to root, with mode 0755, whatever the layers say: containerd makes it itself.
    ///
    /// - Parameter maxSize: limit of memory in bytes, about. The limit of time is in proportion to it.
    package init(maxSize: Int = LayerTree.maxSize, above lower: (any LowerLayers)? = nil) {
        self.maxSize = maxSize
        steps = StepBudget(forTreeOf: maxSize, "the layers have too many long paths, or entries that repeat others")
        directories = LayerDirectories(above: lower, root: Self.rootAttributes, maxSize: maxSize)
        (isSingle, keepsWhiteouts) = (lower != nil, lower?.count ?? 0 > 0)
        nodes.append(Node(name: [], parent: 0, inode: 0, isDirectory: true, layer: 0))
        contents.append(Content(attributes: Self.rootAttributes, body: nil))
    }

    private static let rootAttributes = FileTree.Attributes(permissions: 0o755)
    /// Attributes of a directory that no layer lists. It keeps the owner and group that it was created with.
    private static let implied = FileTree.Attributes(permissions: 0o755, uid: .max, gid: .max)

    /// Begins the next layer. `device` is the number of its device; 0 for a layer without data.
    package mutating func begin(device: UInt16) {
        current += 1
        self.device = device
        nodes[Int(Self.root)].layer = current
        nodes[Int(Self.root)].item = directories.begin(root: Self.rootAttributes)
        lastParent = nil
    }

    // MARK: - Entries

    package mutating func apply(_ entry: LayerEntry) throws(LayerError) {
        let (directory, name) = EntryPath.split(entry.path)
        guard !name.isEmpty else { return }
        impliedLeft += Self.maxImplied.perEntry
        let parent = try self.parent(directory)
        if name.starts(with: Whiteout.prefix) { return try apply(Whiteout(name), in: parent) }
        if case .characterDevice(let device) = entry.kind, device.major == 0, device.minor == 0 {
            // To overlayfs, this device is a whiteout.
            return try apply(.file(name), in: parent)
        }
        guard name.count <= Self.maxName else {
            throw LayerError(.unsupported, "\(LayerError.quote(entry.path)): a name of \(name.count) bytes")
        }
        try charge(entry)
        let known = child(parent, name[...])
        if case .hardLink(let path) = entry.kind {
            let inode = try target(of: path, entry)
            if let known, nodes[Int(known)].inode == inode { return try merge(entry.attributes, into: inode) }
            if let known { remove(known) }
            try merge(entry.attributes, into: inode)
            return insert(name, inode, in: parent)
        }
        if let known, isDirectory(known), case .directory = entry.kind {
            let inode = Int(nodes[Int(known)].inode)
            guard nodes[Int(known)].layer == current else { return try reopen(known, entry.attributes) }
            try merge(entry.attributes, into: Int32(inode))
            return directories.update(nodes[Int(known)].item, contents[inode].attributes)
        }
        if let known { remove(known) }
        let body: FileTree.Body? = self.body(of: entry)
        if case .symlink(let target) = body {
            guard (1...Self.maxTarget).contains(target.count) else {
                throw LayerError(.unsupported, "\(LayerError.quote(entry.path)) has a target of \(target.count) bytes")
            }
        }
        contents.append(Content(attributes: try created(body, entry.attributes, in: parent), body: body))
        insert(name, Int32(contents.count - 1), in: parent)
    }

    /// Adds the files of a `FileList` as a layer. Each has a device of its own, and no name is a whiteout.
    ///
    /// - Parameter device: the number of a content's device. It is not called for empty files.
    package mutating func add(_ files: [FileList.File], device: (FileContent) -> UInt16) throws(LayerError) {
        begin(device: 0)
        for file in files {
            let (directory, name): (ArraySlice<UInt8>, [UInt8]) = EntryPath.split(Array(file.path.utf8))
            let parent: Int32 = try self.parent(directory)
            if let known: Int32 = child(parent, name[...]) { remove(known) }
            let blocks: UInt32 = UInt32((Int(file.size) + Limits.blockSize - 1) / Limits.blockSize)
            let number: UInt16 = file.size == 0 ? 0 : device(file.content)
            let extents: [FileTree.Extent] = stride(from: 0, to: blocks, by: Int(Self.maxExtent)).map {
                FileTree.Extent(fileBlock: $0, device: number, block: $0, count: min(Self.maxExtent, blocks - $0))
            }
            contents.append(Content(attributes: .init(permissions: 0o644), body: .file(size: file.size, extents)))
            insert(name, Int32(contents.count - 1), in: parent)
        }
    }

    /// Bounds the memory that entries take.
    private mutating func charge(_ entry: LayerEntry) throws(LayerError) {
        for xattr in entry.attributes.xattrs { size += Self.sizeOfNode + xattr.name.count + xattr.value.count }
        switch entry.kind {
        case .file(_, let extents): size += extents.count * MemoryLayout<FileTree.Extent>.stride
        case .symlink(let target): size += target.count
        default: break
        }
        try checkSize()
    }

    private func checkSize() throws(LayerError) {
        guard size <= maxSize else {
            throw LayerError(
                .limitExceeded,
                "the image has too many files or extended attributes: merging its layers needs more than \(maxSize) bytes"
            )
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

    /// Gives an inode of this layer the attributes of a further entry.
    private mutating func merge(_ new: FileTree.Attributes, into inode: Int32) throws(LayerError) {
        let content: Content = contents[Int(inode)]
        try steps.take(copying: content.attributes.xattrs)
        contents[Int(inode)].attributes = UnpackedAttributes(content.attributes, content.body).applying(new)
    }

    /// The attributes of an inode that this layer creates in a directory.
    private mutating func created(
        _ body: FileTree.Body?, _ attributes: FileTree.Attributes, in parent: Int32
    ) throws(LayerError) -> FileTree.Attributes {
        let directory: FileTree.Attributes = contents[Int(nodes[Int(parent)].inode)].attributes
        // The directory's are searched for a default ACL.
        try steps.take(directory.xattrs.count)
        try steps.take(copying: attributes.xattrs)
        let new: UnpackedAttributes = UnpackedAttributes(new: body, in: directory)
        // An inherited access ACL is copied, a default ACL is shared.
        size += new.attributes.xattrs.first?.value.count ?? 0
        try checkSize()
        return new.applying(attributes)
    }

    /// Adds a directory of earlier layers to the current one, in which containerd creates it anew.
    private mutating func reopen(_ node: Int32, _ attributes: FileTree.Attributes) throws(LayerError) {
        let old: Node = nodes[Int(node)]
        size += Self.sizeOfReopening
        let new: FileTree.Attributes = try created(nil, attributes, in: old.parent)
        contents[Int(old.inode)].attributes = new
        nodes[Int(node)].layer = current
        nodes[Int(node)].item = directories.add(old.name, .directory(new), in: nodes[Int(old.parent)].item)
    }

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
            .conflict,
            "\(LayerError.quote(entry.path)) is a link to \(LayerError.quote(path)), which is not a file of the same layer"
        )
    }

    // MARK: - Whiteouts

    private mutating func apply(_ whiteout: Whiteout, in parent: Int32) throws(LayerError) {
        switch whiteout {
        case .ignored: return
        // overlayfs ignores the marker in the root of a layer.
        case .opaque: if parent != Self.root { try hideEarlier(in: parent) }
        case .file(let name):
            guard let node = child(parent, name[...]) else {
                // It hides nothing, but ends the search of a higher layer for a directory's attributes.
                if current > 1, !isSingle {
                    size += Self.sizeOfReopening + name.count
                    directories.add(name, .other, in: nodes[Int(parent)].item)
                }
                try checkSize()
                return try keep(whiteout: name, in: parent)
            }
            if nodes[Int(node)].layer != current {
                remove(node)
                if isDirectory(node) || isSymlink(node) || nodes[Int(node)].isReplacement {
                    directories.add(name, .other, in: nodes[Int(parent)].item)
                }
            } else if isDirectory(node) {
                // A whiteout never hides what its own layer has.
                try hideEarlier(in: node)
            }
        }
    }

    /// Adds the whiteout of a single layer. It is a name that was removed, so that later entries find nothing there.
    private mutating func keep(whiteout name: [UInt8], in parent: Int32) throws(LayerError) {
        // No layer has such names.
        guard keepsWhiteouts, name.count <= Self.maxName, !name.allSatisfy({ $0 == 0x2E }) || name.count > 2,
            newest(parent, name[...]) == nil
        else { return }
        contents.append(Content(attributes: .init(permissions: 0), body: .characterDevice(Self.whiteout)))
        insert(name, Int32(contents.count - 1), in: parent)
        remove(nodes[Int(parent)].firstChild)
        try checkSize()
    }

    /// Removes everything in a directory that only earlier layers have.
    private mutating func hideEarlier(in directory: Int32) throws(LayerError) {
        var pending = [directory]
        while let directory = pending.popLast() {
            // A second marker of a layer finds nothing more.
            guard nodes[Int(directory)].opaqueLayer < current else { continue }
            nodes[Int(directory)].opaqueLayer = current
            var child = nodes[Int(directory)].firstChild
            while child >= 0 {
                try steps.take(1)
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
    }

    /// The directory at a path, or nil. Symbolic links are followed, and never lead out of the tree.
    private mutating func walk(_ path: ArraySlice<UInt8>, in scope: Scope) throws(LayerError) -> Int32? {
        var todo = Array(EntryPath.normalized(path).reversed())
        var way = [Self.root]
        var links = 0
        while let name = todo.popLast() {
            try steps.take(reading: name.count)
            if name.elementsEqual([0x2E, 0x2E]) {
                if way.count > 1 { way.removeLast() }
                continue
            }
            let known = child(way[way.count - 1], name)
            guard let known, nodes[Int(known)].layer == current else {
                guard scope == .newLayer else { return nil }
                way.append(try imply(Array(name), known, in: way[way.count - 1]))
                continue
            }
            switch contents[Int(nodes[Int(known)].inode)].body {
            case nil: way.append(known)
            case .symlink(let target):
                links += 1
                guard links <= Self.maxLinks else {
                    throw LayerError(.conflict, "too many symbolic links in the path \(LayerError.quote(Array(path)))")
                }
                try steps.take(reading: target.count)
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

    /// Adds a directory to the current layer that it does not list. `known` is what earlier layers have there.
    private mutating func imply(_ name: [UInt8], _ known: Int32?, in parent: Int32) throws(LayerError) -> Int32 {
        if let known, isDirectory(known) {
            try reopen(known, contents[Int(nodes[Int(known)].inode)].attributes)
            return known
        }
        impliedLeft -= 1
        guard impliedLeft >= 0 else {
            throw LayerError(
                .limitExceeded,
                "the paths imply too many directories that are not listed: limit \(Self.maxImplied.base), and "
                    + "\(Self.maxImplied.perEntry) more for each entry")
        }
        let attributes: FileTree.Attributes =
            try directories.attributesBelow(name, in: nodes[Int(parent)].item) ?? Self.implied
        if let known { remove(known) }
        contents.append(Content(attributes: try created(nil, attributes, in: parent), body: nil))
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

    private func isSymlink(_ node: Int32) -> Bool {
        if case .symlink = contents[Int(nodes[Int(node)].inode)].body { true } else { false }
    }

    private mutating func insert(_ name: [UInt8], _ inode: Int32, in parent: Int32) {
        let isDirectory = contents[Int(inode)].body == nil
        var node = Node(name: name, parent: parent, inode: inode, isDirectory: isDirectory, layer: current)
        node.next = nodes[Int(parent)].firstChild
        let hash = NameIndex.hash(parent, name[...])
        let place: Int = self.place(hash, parent, name[...])
        let directory: LayerDirectories.Item = nodes[Int(parent)].item
        node.isReplacement = names.node(at: place) != nil || nodes[Int(parent)].isReplacement
        // What it replaces has hidden the lower layers' content.
        if isSingle, names.node(at: place) != nil { node.opaqueLayer = current }
        switch contents[Int(inode)].body {
        case nil: node.item = directories.add(name, .directory(contents[Int(inode)].attributes), in: directory)
        case .symlink(let target): directories.add(name, .symlink(target), in: directory)
        default:
            // Other files matter only where lower layers may have something that a path can lead through.
            if node.isReplacement { directories.add(name, .other, in: directory) }
        }
        nodes.append(node)
        let number = Int32(nodes.count - 1)
        nodes[Int(parent)].firstChild = number
        names.put(number, hash, at: place)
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

    /// False only if the tree of a single layer has no whiteout and no opaque directory.
    package var hidesLowerLayers: Bool { nodes.contains { !$0.isAlive || $0.opaqueLayer > 0 } }

    /// The whole tree. That of a single layer is in `directoryName`.
    package func fileTree() -> FileTree {
        var numbers = [Int32](repeating: -1, count: contents.count)
        var tree = FileTree(inodes: [.init(contents[0].attributes, .directory(.init([])))])
        if isSingle {
            tree.inodes.append(tree.inodes[0])
            tree.inodes[0].body = .directory(.init([.init(name: Array(Self.directoryName.utf8), inode: 1)]))
        }
        numbers[0] = Int32(tree.inodes.count - 1)
        var pending = [(node: Self.root, inode: tree.inodes.count - 1)]
        while let (directory, inode) = pending.popLast() {
            var entries: [FileTree.Entry] = []
            var child = nodes[Int(directory)].firstChild
            while child >= 0 {
                let node = nodes[Int(child)]
                // A name of a single layer is removed only by the next one, unless it is a whiteout.
                if node.isAlive || isSingle && newest(directory, node.name[...]) == child {
                    if numbers[Int(node.inode)] < 0 {
                        numbers[Int(node.inode)] = Int32(tree.inodes.count)
                        var content = contents[Int(node.inode)]
                        if keepsWhiteouts, node.isDirectory, node.opaqueLayer > 0 {
                            content.attributes.xattrs.append(Self.opaque)
                        }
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
