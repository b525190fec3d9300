import Glibc
import LinuxSystem

/// Stores equal ranges of two files once: ioctl_fideduperange(2).
///
/// The kernel compares the bytes while it holds both files' locks, so no reader or crash can see them change.
enum SharedExtents {
    private static let request: UInt = 0xC018_9436

    /// `struct file_dedupe_range` with one `struct file_dedupe_range_info`.
    private struct Arguments {
        let sourceOffset: UInt64
        let length: UInt64
        let targetCount: UInt16 = 1
        let reserved16: UInt16 = 0
        let reserved32: UInt32 = 0
        let target: Int64
        let targetOffset: UInt64
        var sharedBytes: UInt64 = 0
        var status: Int32 = 0
        let padding: UInt32 = 0
    }

    /// False if the bytes differ or the file system cannot share them.
    static func share(_ range: Range<UInt64>, of target: File, with source: File, at offset: UInt64) -> Bool {
        var arguments = Arguments(
            sourceOffset: offset, length: UInt64(range.count), target: Int64(target.descriptor),
            targetOffset: range.lowerBound)
        let result: Int32 = withUnsafeMutableBytes(of: &arguments) { bytes in
            bytes.baseAddress.map { ioctl(source.descriptor, request, $0) } ?? -1
        }
        return result == 0 && arguments.status == 0 && arguments.sharedBytes > 0
    }
}
