import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem

/// Tests whether file-backed EROFS reports a short or failed read of a device file as an error (docs/internals/kernel.md,
/// law 21). Its files are in memory and its mounts have no place, so it needs no disk and leaves nothing behind, even if
/// the process is killed.
enum KernelTest {
    private static let block: Int = Limits.blockSize
    /// The first device ends within its second block.
    private static let device: [UInt8] = [UInt8](repeating: 0xA5, count: block + 512)
    /// The second device is a regular file that every process can open and none can read.
    private static let unreadable: String = "/proc/self/ns/mnt"
    /// The files of the image, of one block each.
    private static let files: [(name: String, device: UInt16, block: UInt32)] = [
        ("whole", 1, 0), ("short", 1, 1), ("failed", 2, 0),
    ]

    static func run(log: GateLog) -> KernelVerdict {
        let began: Monotonic = .now
        let verdict = KernelVerdict(reads: reads(), release: HostSystem.release, signature: signature())
        let time: String = "\(Monotonic.now.milliseconds(since: began))"
        let mounts: String =
            verdict.allowsFileMounts ? "allowed" : verdict.hasUnsafeFileMounts ? "refused" : "unsupported"
        guard let defect = verdict.defect else {
            log.log(.info, "kernel tested", ["defect": "none", "file_mounts": mounts, "milliseconds": time])
            return verdict
        }
        let found: String = if case .untested(let reason) = verdict.reads { reason } else { defect.summary }
        log.log(
            .warning, "kernel tested",
            [
                "defect": defect.code, "file_mounts": mounts, "milliseconds": time, "found": found,
                "fixed_in": defect.fixedIn ?? "",
            ])
        return verdict
    }

    /// Empty if it cannot be read. The release then decides, which is the safe choice.
    private static func signature() -> String {
        let bytes: [UInt8]? = try? File(path: "/proc/version_signature", flags: O_RDONLY).readToEnd(limit: 4096)
        return String(decoding: bytes ?? [], as: UTF8.self)
    }

    /// Whether the kernel has an EROFS that can mount chunkd's images.
    static func hasErofs() -> Bool {
        KernelVerdict.erofsTakesBlocks(release: HostSystem.release, pageSize: sysconf(Int32(_SC_PAGESIZE)))
            && KernelVerdict.erofsHasHandles(release: HostSystem.release) && Mount.hasErofs()
    }

    static func reads() -> KernelVerdict.Reads {
        guard hasErofs() else { return .unsupported }
        do {
            let mount: File = try mount()
            func read(_ name: String) throws(SystemError) -> [UInt8]? {
                let file = try File(beneath: mount, name, flags: O_RDONLY)
                return try? file.bytes(at: 0, count: block)
            }
            return KernelVerdict.Reads(
                wholeIsRight: try read("whole") == Array(device.prefix(block)), shortSucceeds: try read("short") != nil,
                failedSucceeds: try read("failed") != nil)
        } catch let error as SystemError where error.errno == ENOTBLK {
            return .unsupported
        } catch { return .untested("\(error)") }
    }

    private static func mount() throws -> File {
        let memory: File = try Mount.detachedRamfs()
        defer { withExtendedLifetime(memory) {} }
        func write(_ name: String, _ bytes: [UInt8]) throws(SystemError) -> String {
            try File(beneath: memory, name, flags: O_WRONLY | O_CREAT).writeAll(bytes, at: 0)
            return "/proc/self/fd/\(memory.descriptor)/\(name)"
        }
        return try Mount.detachedErofs(
            image: try write("bootstrap", try bootstrap()), devices: [try write("device", device), unreadable])
    }

    private static func bootstrap() throws(ErofsError) -> [UInt8] {
        let attributes = FileTree.Attributes(permissions: 0o500)
        let entries = files.enumerated().map { FileTree.Entry(name: Array($1.name.utf8), inode: $0 + 1) }
        let nodes: [FileTree.Node] = files.map { file in
            let extent = FileTree.Extent(fileBlock: 0, device: file.device, block: file.block, count: 1)
            return FileTree.Node(attributes, .file(size: UInt64(block), [extent]))
        }
        let root = FileTree.Node(attributes, .directory(FileTree.Directory(entries)))
        let slot = BootstrapWriter.Device(size: UInt64(2 * block))
        return try BootstrapWriter.write(FileTree(inodes: [root] + nodes), devices: [slot, slot])
    }
}
