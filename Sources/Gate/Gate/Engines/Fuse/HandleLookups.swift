import ChunkCore
import ImageFormat
import LinuxSystem
import Synchronization

/// Has the kernel look up a file's path before it gets the file of a handle. Without a path, overlayfs would fail every
/// later access to the file's copy (docs/internals/kernel.md, law 34). Thread-safe.
final class HandleLookups: Sendable {
    /// The directory in which `LayerTrees` has its layers.
    let layers: String
    /// By image. The threads that answer requests cannot do this, since it makes requests.
    private let jobs = SerialQueues<Digest>("handles", threads: 8, capacity: 4096)

    init(layers: String) { self.layers = layers }

    func start() throws(SystemError) { try jobs.start() }

    /// Calls `done` afterwards, also if there is no such file. Returns false when too many wait.
    func lookUp(_ inode: UInt64, of content: TreeContent, done: @escaping @Sendable () -> Void) -> Bool {
        let root = content.slot == 0 ? content.mountPath : "\(layers)/\(content.image.hex)"
        return jobs.add(content.image) { _ in
            tolerating("cannot look up the file of a handle", mayBeMissing: true) {
                try Self.walk(to: inode, of: content, from: root)
            }
            done()
        }
    }

    private static func walk(to inode: UInt64, of content: TreeContent, from root: String) throws {
        guard let names = try content.paths.names(of: inode, in: content.tree) else { return }
        try Thread.aside { () throws(SystemError) in
            // The kernel evicts last what was used twice.
            for _ in 0..<2 {
                var file = try File(naming: root)
                for name in names { file = try file.entry(at: name) }
            }
        }
    }
}

/// Finds a path for an inode of one tree. Its table is made on first use. Thread-safe.
final class InodePaths: Sendable {
    /// By inode: a directory that has it, and the position of its name there.
    private typealias Places = [UInt64: (directory: UInt64, position: UInt64)]

    private let places = Mutex<Places?>(nil)

    /// The names from the root down; nil if the tree has no such inode.
    func names(of inode: UInt64, in tree: BootstrapTree) throws(ErofsError) -> [[UInt8]]? {
        if places.withLock({ $0 == nil }) {
            let found = try Self.search(tree)
            places.withLock { $0 = found }
        }
        var names: [[UInt8]] = []
        var current = inode
        while current != tree.root {
            guard let place = places.withLock({ $0?[current] }) else { return nil }
            try tree.list(place.directory, from: place.position) { entry, _ throws(ErofsError) in
                names.append(entry.name)
                return false
            }
            current = place.directory
        }
        return Array(names.reversed())
    }

    private static func search(_ tree: BootstrapTree) throws(ErofsError) -> Places {
        var places: Places = [:]
        var directories = [tree.root]
        while let directory = directories.popLast() {
            var position: UInt64 = 0
            try tree.list(directory, from: 0) { entry, next throws(ErofsError) in
                // "." and ".." are known by now.
                if entry.node != tree.root, places[entry.node] == nil {
                    places[entry.node] = (directory, position)
                    if entry.type == .directory { directories.append(entry.node) }
                }
                position = next
                return true
            }
        }
        return places
    }
}
