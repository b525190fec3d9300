import ChunkCore
import Glibc
import LinuxSystem

/// The images that the kernel has in memory.
struct LiveImages {
    let records: ImageRecords
    let index: ImageReferences
    let needsMarks: Bool
    /// Says whether this process serves an image in place of EROFS.
    let hasTree: @Sendable (Digest) -> Bool

    init(records: ImageRecords, needsMarks: Bool, hasTree: @escaping @Sendable (Digest) -> Bool) {
        (self.records, index, self.needsMarks, self.hasTree) = (records, ImageReferences(records), needsMarks, hasTree)
    }

    /// Whether the kernel has an image's file system: mounted anywhere, below an overlay, or held by an open file
    /// (docs/internals/kernel.md, law 18). True also when that cannot be found out.
    ///
    /// EROFS keeps the bootstrap open as long as a superblock of it lives, and the kernel says whether a file is open
    /// elsewhere. So neither a mount table, a note on disk nor a clock is needed. This process and chunkd share one
    /// open file, which does not count.
    func isAlive(_ digest: Digest) -> Bool { isOpen(digest) && mayHaveFileSystems }

    private func isOpen(_ digest: Digest) -> Bool {
        if hasTree(digest) { return true }
        do throws(SystemError) {
            return try records.bootstrapFile(digest).isOpenElsewhere()
        } catch  where error.errno == ENOENT {
            // The bootstrap is missing, after a power cut or because it was deleted. Then the mount table is asked.
            return Self.isInMountTable(digest)
        } catch {
            ToleratedErrors.note("cannot tell whether an image is in use", error)
            return true
        }
    }

    /// Whether a mount, or a container's overlay, names the image.
    private static func isInMountTable(_ digest: Digest) -> Bool {
        guard let entries = tolerating("cannot read the mount table", { try MountEntry.all() }) else { return true }
        // String.contains would link Swift's regex engine, which takes more than 1 MiB of locked memory.
        return entries.contains { strstr($0.source, digest.hex) != nil || strstr($0.superOptions, digest.hex) != nil }
    }

    /// Images on disk that the kernel has in memory.
    func all() throws(StoreError) -> [Digest] {
        guard mayHaveFileSystems else { return [] }
        return try records.directory.imageDigests().filter(isOpen)
    }

    /// Without pre-content marks chunkgate may serve images itself, in place of EROFS.
    private var mayHaveFileSystems: Bool { !needsMarks || Self.hasFileSystems() }

    /// Whether there is any EROFS file system of ours: on files, which has a backing device `erofs-N`, or on loop
    /// devices.
    private static func hasFileSystems() -> Bool {
        guard let names = tolerating("cannot list the backing devices", { try Directory.names("/sys/class/bdi") })
        else { return true }
        if names.contains(where: { $0.hasPrefix("erofs-") }) { return true }
        let loops = tolerating("cannot list the loop devices") { try LoopDevice.all() }
        return loops?.contains { $0.backing.hasSuffix("/bootstrap.erofs") } ?? true
    }

    /// Whether a blob may be under a living file system: a living image names it, or its manifest cannot be read.
    func isInUse(_ key: ResidencyMap.Key, besides image: Digest? = nil) throws(StoreError) -> Bool {
        let name: String = StoreDirectory.name(key)
        let (users, unreadable): (Set<Digest>, [Digest]) = try index.read {
            ($0.byBlob[name] ?? [], Array($0.unreadable.keys))
        }
        func lives(_ other: Digest) -> Bool { other != image && isAlive(other) }
        return users.contains(where: lives) || unreadable.contains(where: lives)
    }
}
