import Glibc
import LinuxSystem

/// A random number that tells a snapshot's directory from an earlier copy of it, and from another with the same id:
/// docs/internals/formats/store.md, "Seals". It is a link's target, which is made atomically and survives a backup.
struct SnapshotSeal {
    let directory: String

    /// Throws ENOENT if the snapshot has no files.
    func read() throws(SystemError) -> UInt64? {
        _ = try Directory.open(directory + "/fs")
        // A damaged one equals none that `make` chooses.
        return Directory.target(ofLink: directory + "/seal").map { UInt64($0) ?? 1 }
    }

    /// Waits for the disk. A full one gives ENOENT, since it is then certain that there is no seal.
    func make() throws(SystemError) -> UInt64 {
        if let present: UInt64 = try read() { return present }
        let value = UInt64.random(in: 2...UInt64(Int64.max))
        do throws(SystemError) { try Directory.link(directory + "/seal", to: "\(value)") } catch
            where [ENOSPC, EDQUOT].contains(error.errno)
        {
            throw SystemError(ENOENT, "seal", "\(directory): the disk is full")
        }
        try Directory.open(directory).sync()
        return value
    }
}
