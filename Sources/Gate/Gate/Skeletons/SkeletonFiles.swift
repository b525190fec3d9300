import ChunkCore
import Glibc
import ImageFormat
import Integrity
import LinuxSystem

/// The skeletons on disk. One is written under a temporary name, and appears complete and with its record. Work that
/// waits for the disk runs aside, so that a frozen disk cannot keep a killed worker's descriptors open.
struct SkeletonFiles: Sendable {
    /// What a skeleton is made from.
    struct Source: Sendable {
        let image: Digest
        let bootstrap: Digest
        let bootstrapSize: UInt64
        let devices: [UInt64]
        /// The image that needs it.
        let requester: Digest
        /// The diff ID of its first layer with data.
        let layer: Digest?
    }

    let records: ImageRecords
    let trash: SnapshotTrash
    /// Differs after every boot, and so after every power cut.
    let boot: [UInt8] =
        (try? readProcFile("/proc/sys/kernel/random/boot_id")) ?? Array("\(WallClock.nanoseconds)".utf8)

    private static let testName: String = StoreFiles.newPrefix + "test"

    private var directory: String { records.directory.root + "/lower" }

    func record(of name: SkeletonName) throws(SystemError) -> SkeletonRecord? {
        try SkeletonRecord.read(at: "\(directory)/\(name)")
    }

    /// Removes what an earlier process has left unfinished, and lists the rest.
    func sweep() -> [SkeletonName] {
        let names: [String] =
            tolerating("cannot list skeletons", mayBeMissing: true) { try Directory.names(directory) } ?? []
        if names.contains(Self.testName) { SkeletonTest.unmount(in: "\(directory)/\(Self.testName)") }
        for name in names where name.hasPrefix(StoreFiles.newPrefix) { try? remove(name) }
        let skeletons: [SkeletonName] = names.compactMap(SkeletonName.init)
        for name in Set(skeletons.map(\.escaped)).subtracting(names) {
            tolerating("cannot complete a skeleton") { try Directory.create("\(directory)/\(name)", mode: 0o700) }
        }
        return skeletons
    }

    func remove(_ name: SkeletonName) throws(SystemError) {
        try remove(name.escaped)
        try remove(name.description)
    }

    /// `sweep` removes such a directory.
    func draftPath(_ number: Int) -> String { "\(directory)/\(StoreFiles.newPrefix)draft-\(number)" }

    func remove(_ draft: SkeletonDraft) throws(SystemError) {
        try remove(String(draft.path.dropFirst(directory.count + 1)))
    }

    private func remove(_ name: String) throws(SystemError) {
        guard Directory.exists("\(directory)/\(name)") else { return }
        _ = try trash.take(name, from: Directory.open(directory))
    }

    /// Runs `body` with the path of a new directory, and removes that afterwards.
    private func withTemporary<Value>(_ name: String, _ body: (String) throws -> Value) throws -> Value {
        try Directory.create(directory, mode: 0o700)
        try remove(name)
        try Directory.create("\(directory)/\(name)", mode: 0o700)
        defer { try? remove(name) }
        return try body("\(directory)/\(name)")
    }

    /// Returns the reason if this node cannot use skeletons.
    func test() throws -> String? { try withTemporary(Self.testName, SkeletonTest.run) }

    /// The number of inodes in a bootstrap, from its superblock. It is limited, since a native image's maker states it.
    func inodeCount(of image: Digest) -> UInt64 {
        let offset: UInt64 = 1024 + 16
        // A build reports the error of a bootstrap that cannot be read.
        var field = ByteReader((try? records.bootstrapFile(image).bytes(at: offset, count: 8)) ?? [])
        return min(field.integer() ?? 0, 1 << 32)
    }

    /// Throws if the disk is too full to begin a skeleton.
    func requireSpace() throws {
        try DiskFloor.check(try Directory.open(records.directory.root), directory, for: 0)
    }

    func tree(of source: Source) throws -> BootstrapTree {
        let bytes: [UInt8] = try records.bootstrap(of: source.image).contents(limit: Limits.maxBootstrapSize)
        try requireDigest(SHA256.hash(bytes), source.bootstrap, of: "the bootstrap")
        return try BootstrapTree(bytes, devices: source.devices)
    }

    /// Replaces a skeleton.
    /// - Parameters:
    ///   - draft: a directory that is completed instead of a new one.
    ///   - mayContinue: called before each batch of entries.
    func build(
        _ name: SkeletonName, from source: Source, draft: (path: String, content: SkeletonDraft.Content)? = nil,
        mayContinue: @escaping @Sendable () throws -> Void
    ) throws -> SkeletonWriter.Outcome {
        let tree: BootstrapTree = try tree(of: source)
        var found: UInt64? = tree.root
        if case .layer = name { found = try tree.child(Array(LayerTree.directoryName.utf8), of: tree.root) }
        guard let root: UInt64 = found else { throw SystemError(ENOENT, "find the files of the layer") }
        try remove(name)
        let target: String = "\(directory)/\(name)"
        let escaped: String = "\(directory)/\(name.escaped)"
        return try withTemporary(StoreFiles.newPrefix + "\(name)") { temporary in
            try Thread.aside { [boot] in
                Result {
                    try Thread.clearUmask()
                    if let draft { try Directory.rename(draft.path, to: temporary + "/fs") }
                    let top: File = try SkeletonWriter.makeRoot(temporary + "/fs")
                    let links: File = try Directory.open(temporary)
                    let writer = SkeletonWriter(tree, links: links, draft: draft?.content ?? .init()) {
                        try mayContinue()
                        try DiskFloor.check(top, target, for: 0)
                    }
                    let outcome: SkeletonWriter.Outcome = try writer.write(root, into: top)
                    try SkeletonRecord(
                        image: source.image, bootstrap: source.bootstrap, bytes: outcome.bytes, boot: boot
                    )
                    .write(to: top)
                    try Directory.rename(temporary + "/fs", to: target)
                    try Directory.rename(temporary, to: escaped)
                    return outcome
                }
            }.get()
        }
    }

    /// Makes skeletons durable, and then records that they are.
    func sync(_ names: [SkeletonName]) throws(SystemError) {
        try Thread.aside { () throws(SystemError) in
            // They are opened first, since one may be replaced during the sync.
            var found: [(root: File, record: SkeletonRecord)] = []
            for name in names {
                do throws(SystemError) {
                    let root: File = try Directory.open("\(directory)/\(name)")
                    if let record: SkeletonRecord = try record(of: name) { found.append((root, record)) }
                } catch { if error.errno != ENOENT { throw error } }
            }
            try found.first?.root.syncFileSystem()
            for (root, var record) in found {
                record.boot = []
                try record.write(to: root)
            }
        }
    }
}
