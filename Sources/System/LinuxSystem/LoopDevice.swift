import CLinux
import Glibc

/// A read-only block device on a file (loop(4), Linux 5.8). It goes with its last user: this value, or a mount.
package struct LoopDevice {
    package let number: Int
    private let device: File

    package var path: String { "/dev/loop\(number)" }

    /// Limit of tries: another process may take the device that was free.
    private static let maxTries = 64

    /// Makes a device on `backing`. With `isDirect`, reads go past the page cache of `backing`, and several of them
    /// wait at one time.
    package init(on backing: File, isDirect: Bool) throws(SystemError) {
        let control = try File(path: "/dev/loop-control", flags: O_RDWR)
        for _ in 0..<Self.maxTries {
            let number = try retrying("LOOP_CTL_GET_FREE", "/dev/loop-control") { clinux_loop_find(control.descriptor) }
            let device = try File(path: "/dev/loop\(number)", flags: O_RDWR)
            do throws(SystemError) {
                try retrying("LOOP_CONFIGURE", "/dev/loop\(number)") {
                    clinux_loop_configure(device.descriptor, backing.descriptor, isDirect ? 1 : 0)
                }
                self.number = Int(number)
                self.device = device
                return
            } catch  where error.errno == EBUSY {}
        }
        throw SystemError(EBUSY, "LOOP_CONFIGURE", "no free loop device")
    }

    /// Gives the device `number` another file of the same size. Reads that are under way end first.
    package static func change(_ number: Int, to backing: File) throws(SystemError) {
        let device = try File(path: "/dev/loop\(number)", flags: O_RDONLY)
        try retrying("LOOP_CHANGE_FD", "/dev/loop\(number)") {
            clinux_loop_change(device.descriptor, backing.descriptor)
        }
    }

    /// The path of the file under the device `number`, as the kernel names it; nil when it has none.
    package static func backing(of number: Int) -> String? {
        guard let bytes = try? readProcFile("/sys/block/loop\(number)/loop/backing_file", limit: 1 << 16) else {
            return nil
        }
        return String(decoding: bytes.prefix { $0 != UInt8(ascii: "\n") }, as: UTF8.self)
    }

    /// All devices that have a file, each with its path.
    package static func all() throws(SystemError) -> [(number: Int, backing: String)] {
        try Directory.names("/sys/block").compactMap { name in
            guard name.hasPrefix("loop"), let number = Int(name.dropFirst(4)), let path = backing(of: number) else {
                return nil
            }
            return (number, path)
        }
    }
}
