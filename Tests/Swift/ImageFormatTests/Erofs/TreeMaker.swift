import ImageFormat

/// Makes trees for the writer, name by name.
struct TreeMaker {
    private var nodes: [FileTree.Node]
    /// The names of each directory, by its inode.
    private var names: [Int: [FileTree.Entry]] = [0: []]

    init(_ root: FileTree.Attributes = .init(permissions: 0o755)) { nodes = [.init(root, .fifo)] }

    /// Adds an inode with a name in a directory, and returns its number.
    @discardableResult
    mutating func add(
        _ name: [UInt8], in directory: Int = 0, _ body: FileTree.Body, _ attributes: FileTree.Attributes = .plain
    ) -> Int {
        nodes.append(.init(attributes, body))
        link(name, to: nodes.count - 1, in: directory)
        return nodes.count - 1
    }

    @discardableResult
    mutating func add(
        _ name: String, in directory: Int = 0, _ body: FileTree.Body, _ attributes: FileTree.Attributes = .plain
    ) -> Int { add(Array(name.utf8), in: directory, body, attributes) }

    mutating func directory(_ name: String, in parent: Int = 0, _ attributes: FileTree.Attributes = .plain) -> Int {
        let number = add(name, in: parent, .fifo, attributes)
        names[number] = []
        return number
    }

    /// Gives an inode another name.
    mutating func link(_ name: [UInt8], to inode: Int, in directory: Int = 0) {
        names[directory, default: []].append(.init(name: name, inode: inode))
    }

    var tree: FileTree {
        var tree = FileTree(inodes: nodes)
        for (number, entries) in names { tree.inodes[number].body = .directory(.init(entries)) }
        return tree
    }
}

extension FileTree.Attributes {
    static let plain = FileTree.Attributes(permissions: 0o644)
}

extension FileTree.Xattr {
    init(_ name: String, _ value: [UInt8]) { self.init(name: Array(name.utf8), value: value) }
}
