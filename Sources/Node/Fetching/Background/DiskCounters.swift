import CLinux
import ChunkCore
import FetchScheduling
import Glibc
import LinuxSystem

/// The counters in sysfs of the block devices below a directory.
struct DiskCounters: Sendable {
    /// `BTRFS_IOC_FS_INFO`, which needs no privilege, the size of its result, and the place of the UUID in that.
    private static let btrfsInfo: (request: UInt, size: Int, uuid: Int) = (0x8400_941F, 1024, 16)

    private let devices: [String]

    init(below directory: String) throws(SystemError) {
        let file: File = try Directory.open(directory)
        guard try file.fileSystem() != .btrfs else {
            devices = try Self.btrfsDevices(of: file)
            return
        }
        let number: dev_t = try file.status().st_dev
        let major: dev_t = number >> 8 & 0xFFF
        let minor: dev_t = number & 0xFF | number >> 12 & 0xF_FF00
        devices = ["/sys/dev/block/\(major):\(minor)"]
    }

    /// The sum of all devices. Nil for a file system without a block device, such as ZFS.
    func read() -> DiskActivity? {
        var sum = DiskActivity()
        for device in devices {
            guard let bytes = try? File(path: device + "/stat", flags: O_RDONLY).readToEnd(limit: 4096),
                let activity = DiskActivity(stat: String(decoding: bytes, as: UTF8.self))
            else { return nil }
            sum.reads += activity.reads
            sum.readMilliseconds += activity.readMilliseconds
            sum.writes += activity.writes
            sum.writtenBytes += activity.writtenBytes
        }
        return devices.isEmpty ? nil : sum
    }

    /// The files of btrfs have the number of an anonymous device.
    private static func btrfsDevices(of file: File) throws(SystemError) -> [String] {
        var info = [UInt8](repeating: 0, count: btrfsInfo.size)
        let status: Int32 = info.withUnsafeMutableBytes { bytes in
            bytes.baseAddress.map { ioctl(file.descriptor, btrfsInfo.request, $0) } ?? -1
        }
        guard status == 0 else { throw SystemError(errno, "ioctl", "BTRFS_IOC_FS_INFO") }
        let uuid = Array(info[btrfsInfo.uuid...])
        let groups: [Range<Int>] = [0..<4, 4..<6, 6..<8, 8..<10, 10..<16]
        let directory: String = "/sys/fs/btrfs/\(groups.map { Hex.text(uuid[$0]) }.joined(separator: "-"))/devices"
        return try Directory.names(directory).map { "\(directory)/\($0)" }
    }
}
