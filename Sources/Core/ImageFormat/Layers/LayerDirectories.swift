/// The directories and symbolic links of each layer on its own, as containerd has them in its snapshots.
///
/// containerd gives a directory that a layer does not list the attributes of the same path in the nearest lower layer
/// that has it. It resolves the path within each layer, not in the merged tree, so the merged tree cannot answer this.
struct LayerDirectories {
    typealias Item = Int32

    typealias Kind = LowerEntry

    private struct Record {
        let parent: Item
        let name: [UInt8]
        var kind: Kind
    }

    /// Limit of symbolic links in one path (path_resolution(7)).
    private static let maxLinks: Int = 40
    /// The cost of a lookup in `lower`, which may need system calls.
    private static let lowerSteps: Int = 32

    /// Layers that were not applied here. The first records are their roots, and further ones are added on demand.
    private let lower: (any LowerLayers)?
    private var records: [Record] = []
    private var names: NameIndex = NameIndex()
    /// The root of each layer, the latest first.
    private var roots: [Item] = []
    /// For directories of the current layer: the same path in lower layers, the nearest first, with the layer's root.
    private var counterparts: [Item: [(item: Item, root: Item)]] = [:]
    /// A new directory costs a step for each layer that has its parent.
    private var steps: StepBudget

    init(above lower: (any LowerLayers)?, root attributes: FileTree.Attributes, maxSize: Int) {
        self.lower = lower
        steps = StepBudget(forTreeOf: maxSize, "the layers have too many directories that they do not list")
        roots = Array(0..<Item(lower?.count ?? 0))
        records = roots.map { Record(parent: $0, name: [], kind: .directory(attributes)) }
    }

    /// Begins the next layer, and returns its root.
    mutating func begin(root attributes: FileTree.Attributes) -> Item {
        let root: Item = Item(records.count)
        records.append(Record(parent: root, name: [], kind: .directory(attributes)))
        counterparts = [root: roots.map { ($0, $0) }]
        roots.insert(root, at: 0)
        return root
    }

    /// Adds a name to a directory of the current layer, in place of any that it had.
    @discardableResult
    mutating func add(_ name: [UInt8], _ kind: Kind, in parent: Item) -> Item {
        let item: Item = Item(records.count)
        records.append(Record(parent: parent, name: name, kind: kind))
        let hash: UInt32 = NameIndex.hash(parent, name[...])
        names.put(item, hash, at: place(hash, parent, name[...]))
        return item
    }

    mutating func update(_ directory: Item, _ attributes: FileTree.Attributes) {
        records[Int(directory)].kind = .directory(attributes)
    }

    /// The attributes that lower layers give a name in a directory of the current layer; nil when they give none.
    mutating func attributesBelow(_ name: [UInt8], in parent: Item) throws(LayerError) -> FileTree.Attributes? {
        var unknown: [Item] = []
        var at: Item = parent
        while counterparts[at] == nil {
            unknown.append(at)
            at = records[Int(at)].parent
        }
        for item in unknown.reversed() {
            let record: Record = records[Int(item)]
            let found: [(item: Item, root: Item)] = try directories(record.name, below: record.parent, limit: .max)
            counterparts[item] = found
        }
        guard let nearest = try directories(name, below: parent, limit: 1).first,
            case .directory(let attributes) = records[Int(nearest.item)].kind
        else { return nil }
        return attributes
    }

    /// The directories of lower layers at a name, down to the first layer that has something else there.
    private mutating func directories(
        _ name: [UInt8], below parent: Item, limit: Int
    ) throws(LayerError) -> [(item: Item, root: Item)] {
        var found: [(item: Item, root: Item)] = []
        for (directory, root) in counterparts[parent] ?? [] where found.count < limit {
            guard let item = try resolve(name[...], in: directory, root: root) else { continue }
            guard case .directory = records[Int(item)].kind else { break }
            found.append((item, root))
        }
        return found
    }

    /// What a name leads to within one layer; nil when the layer has nothing there.
    private mutating func resolve(
        _ name: ArraySlice<UInt8>, in directory: Item, root: Item
    ) throws(LayerError) -> Item? {
        var todo: [ArraySlice<UInt8>] = [name]
        var (at, links): (Item, Int) = (directory, 0)
        while let name = todo.popLast() {
            try steps.take(reading: name.count)
            if name.elementsEqual([0x2E, 0x2E]) {
                at = records[Int(at)].parent
                continue
            }
            guard let item = try child(name, of: at, root: root) else { return nil }
            switch records[Int(item)].kind {
            case .directory: at = item
            case .symlink(let target) where links < Self.maxLinks:
                links += 1
                try steps.take(reading: target.count)
                if target.first == UInt8(ascii: "/") { at = root }
                todo += target.split(separator: UInt8(ascii: "/")).filter { !$0.elementsEqual([0x2E]) }.reversed()
            case .symlink, .other: return item
            }
        }
        return at
    }

    private mutating func child(_ name: ArraySlice<UInt8>, of directory: Item, root: Item) throws(LayerError) -> Item? {
        if let known = names.node(at: place(NameIndex.hash(directory, name), directory, name)) { return known }
        guard let lower, root < lower.count else { return nil }
        let way: [Item] = sequence(first: directory) { [records] in records[Int($0)].parent }.prefix { $0 != root }
        try steps.take(Self.lowerSteps + way.count)
        let path: [[UInt8]] = way.reversed().map { records[Int($0)].name } + [Array(name)]
        guard var kind = try lower.entry(at: path, in: Int(root)) else { return nil }
        if case .directory(var attributes) = kind {
            try steps.take(copying: attributes.xattrs)
            // The mark of an opaque directory belongs to its own layer.
            attributes.xattrs.removeAll {
                $0.name.starts(with: "trusted.".utf8) || !FileTree.Xattr.isStorable($0.name)
            }
            kind = .directory(attributes)
        }
        return add(Array(name), kind, in: directory)
    }

    private func place(_ hash: UInt32, _ parent: Item, _ name: ArraySlice<UInt8>) -> Int {
        names.place(hash) { records[Int($0)].parent == parent && records[Int($0)].name[...] == name }
    }
}
