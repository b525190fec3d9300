import ChunkCore
import Glibc
import LinuxSystem

/// Tests whether overlayfs takes a file's inode number from a skeleton on the store's file system, and its data from
/// another file system (docs/internals/kernel.md, law 33).
enum SkeletonTest {
    private static let content: [UInt8] = Array("chunkd".utf8)
    /// The errors of a kernel or a file system that lacks a feature. Others, such as a full disk, may pass.
    private static let refusals: Set<Int32> = [EINVAL, EOPNOTSUPP, EPERM, ENODEV]
    private static let redirectLimitPath: String = "/sys/module/overlay/parameters/redirect_max"
    private static let redirectLimit: Int = 4096

    /// Returns the reason if skeletons cannot be used.
    /// - Parameter directory: an empty one. Nothing is mounted in it afterwards.
    static func run(in directory: String) throws(SystemError) -> String? {
        try Thread.aside { () throws(SystemError) in
            defer { unmount(in: directory) }
            do throws(SystemError) { return try test(in: directory) } catch  where refusals.contains(error.errno) {
                return "\(error)"
            }
        }
    }

    static func unmount(in directory: String) {
        for name in ["merged", "data"] { try? Mount.unmount("\(directory)/\(name)", lazily: true) }
    }

    private static func test(in directory: String) throws(SystemError) -> String? {
        for name in ["data", "skeleton", "upper", "work", "merged"] {
            try Directory.create("\(directory)/\(name)", mode: 0o700)
        }
        try Mount.place(try Mount.detachedRamfs(), at: directory + "/data")
        try StoreFiles.writeNew(directory + "/data/file", content)
        let stub = try File(path: directory + "/skeleton/file", flags: O_WRONLY | O_CREAT | O_EXCL)
        try stub.setAttribute(named: SkeletonWriter.metacopy, [])
        try stub.truncate(to: UInt64(content.count))
        let options: [String] = ["index=off", "lowerdir=\\skeleton:data", "upperdir=upper", "workdir=work"]
        try Mount.overlay(
            options + GateProtocol.SkeletonState.ready.overlayOptions, isWritable: false, relativeTo: directory,
            at: directory + "/merged")
        let file = try File(path: directory + "/merged/file", flags: O_RDONLY)
        guard try file.bytes(at: 0, count: content.count) == content else { return "the file has other data" }
        let expected = FileIdentity(
            device: try FileIdentity(path: directory + "/merged").device,
            inode: try FileIdentity(descriptor: stub.descriptor).inode)
        guard try FileIdentity(descriptor: file.descriptor) == expected else {
            return "the file has another device or inode number"
        }
        return nil
    }

    /// With `metacopy`, overlayfs records the old path of a file that is renamed or linked, and fails with EXDEV if that
    /// has more than 256 bytes. This raises the limit to that of a path.
    static func allowLongRedirects() throws(SystemError) {
        let text = String(decoding: try readProcFile(redirectLimitPath).dropLast(), as: UTF8.self)
        guard Int(text) ?? 0 < redirectLimit else { return }
        try File(path: redirectLimitPath, flags: O_WRONLY).writeAll(Array("\(redirectLimit)\n".utf8), at: 0)
    }
}
