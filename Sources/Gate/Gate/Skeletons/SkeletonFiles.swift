import ChunkModel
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
    }

    let records: ImageRecords
    let trash: SnapshotTrash
    /// Differs after every boot, and so after every power cut.
    let boot: [UInt8] =
        (try? readProcFile("/proc/sys/kernel/random/boot_id")) ?? Array("\(WallClock.nanoseconds)".utf8)

    private static let testName: String = StoreFiles.newPrefix + "test"

    private var directory: String { records.directory.root + "/lower" }

    func record(of name: SkeletonName) -> SkeletonRecord? { SkeletonRecord.read(at: "\(directory)/\(name)") }

    /// Removes what an earlier process has left unfinished, and lists the rest.
    func sweep() -> [SkeletonName] {
        let names: [String] = (try? Directory.names(directory)) ?? []
        if names.contains(Self.testName) { SkeletonTest.unmount(in: "\(directory)/\(Self.testName)") }
        for name in names where name.hasPrefix(StoreFiles.newPrefix) { try? remove(name) }
        return names.compactMap(SkeletonName.init)
    }

    func remove(_ name: some CustomStringConvertible) throws(SystemError) {
        guard Directory.exists("\(directory)/\(name)") else { return }
        _ = try trash.take("\(name)", from: Directory.open(directory))
    }

    /// Returns the path of a new, empty directory.
    private func makeTemporary(_ name: String) throws -> String {
        try Directory.create(directory, mode: 0o700)
        try remove(name)
        try Directory.create("\(directory)/\(name)", mode: 0o700)
        return "\(directory)/\(name)"
    }

    /// Returns the reason if this node cannot use skeletons.
    func test() throws -> String? {
        defer { try? remove(Self.testName) }
        return try SkeletonTest.run(in: try makeTemporary(Self.testName))
    }

    /// The number of inodes in a bootstrap, from its superblock.
    func inodeCount(of image: Digest) -> UInt64 {
        let offset: UInt64 = 1024 + 16
        var field = ByteReader((try? records.bootstrapFile(image).bytes(at: offset, count: 8)) ?? [])
        return field.integer() ?? 0
    }

    /// Replaces a skeleton.
    func build(
        _ name: SkeletonName, from source: Source, isWanted: @escaping @Sendable () -> Bool
    ) throws -> SkeletonWriter.Outcome {
        let bytes: [UInt8] = try records.bootstrap(of: source.image).contents(limit: Limits.maxBootstrapSize)
        try requireDigest(SHA256.hash(bytes), source.bootstrap, of: "the bootstrap")
        let tree = try BootstrapTree(bytes, devices: source.devices)
        let isLayer: Bool = if case .layer = name { true } else { false }
        try remove(name)
        let temporary: String = StoreFiles.newPrefix + "\(name)"
        defer { try? remove(temporary) }
        let outcome: SkeletonWriter.Outcome = try write(tree, isLayer: isLayer, as: temporary, isWanted: isWanted)
        try place(temporary, as: name, of: source, bytes: outcome.bytes)
        return outcome
    }

    /// Writes a tree under a temporary name, which the caller removes.
    func write(
        _ tree: BootstrapTree, isLayer: Bool, as temporary: String, isWanted: @escaping @Sendable () -> Bool
    ) throws -> SkeletonWriter.Outcome {
        guard
            let root: UInt64 = isLayer ? try tree.child(Array(LayerTree.directoryName.utf8), of: tree.root) : tree.root
        else { throw SystemError(ENOENT, "find the files of the layer") }
        let path: String = try makeTemporary(temporary)
        return try Thread.aside {
            Result {
                try Thread.clearUmask()
                try Directory.create(path + "/fs", mode: 0o755)
                try Directory.give(path + "/fs", uid: geteuid(), gid: getegid())
                let top: File = try Directory.open(path + "/fs")
                let writer = SkeletonWriter(tree, links: try Directory.open(path)) {
                    guard isWanted() else { throw SystemError(ECANCELED, "build") }
                    try DiskFloor.check(top, path, for: 0)
                }
                return try writer.write(root, into: top)
            }
        }.get()
    }

    /// Gives a written tree its record and its name.
    func place(_ temporary: String, as name: SkeletonName, of source: Source, bytes: UInt64) throws {
        try remove(name)
        let record = SkeletonRecord(image: source.image, bootstrap: source.bootstrap, bytes: bytes, boot: boot)
        try Thread.aside { [directory] () throws(SystemError) in
            try record.write(to: try Directory.open("\(directory)/\(temporary)/fs"))
            try Directory.rename("\(directory)/\(temporary)/fs", to: "\(directory)/\(name)")
        }
    }

    /// Makes skeletons durable, and then records that they are.
    func sync(_ names: [SkeletonName]) throws(SystemError) {
        try Thread.aside { () throws(SystemError) in
            // They are opened first, since one may be replaced during the sync.
            let found: [(root: File, record: SkeletonRecord)] = names.compactMap { name in
                guard let root = try? Directory.open("\(directory)/\(name)"), let record = record(of: name) else {
                    return nil
                }
                return (root, record)
            }
            try found.first?.root.syncFileSystem()
            for (root, var record) in found {
                record.boot = []
                try record.write(to: root)
            }
        }
    }
}
