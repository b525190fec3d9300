import CLinux
import Glibc
import LinuxSystem

/// Takes the mirror out of the `hosts.toml` files of `chunkctl mirror derive`, and puts it back:
/// docs/internals/formats/containerd.md, "The watchdog". Every call blocks on the disk.
package struct MirrorBypass: Sendable {
    /// The name of the file whose presence says that the mirror is bypassed. No registry has this name.
    package static let marker = ".bypassed"

    private static let comment = "#bypassed "
    /// containerd 1.7 ignores a file without this table.
    private static let emptyTable = "[host] # chunkd's mirror is not responding"
    /// Limit of a file. The node's own has at most 64 KiB, and its paths may have become longer.
    private static let maxBytes = 1 << 20

    private let directory: String

    package init(directory: String) { self.directory = directory }

    package var isOn: Bool { Directory.exists(directory + "/" + Self.marker) }

    /// A generated file with its first host, the mirror, commented out or not.
    package static func text(_ bytes: [UInt8], isBypassed: Bool) -> [UInt8] {
        var lines = String(decoding: bytes, as: UTF8.self).split(separator: "\n", omittingEmptySubsequences: false)
            .filter { $0 != emptyTable }.map { String($0.trimmingPrefix(comment)) }
        if isBypassed, let first = lines.firstIndex(where: { $0.hasPrefix("[host.") }) {
            for index in first..<(lines[first...].firstIndex(of: "") ?? lines.count) {
                lines[index] = comment + lines[index]
            }
            lines.insert(emptyTable, at: first)
        }
        return Array(lines.joined(separator: "\n").utf8)
    }

    /// Runs `body` while no other process changes the directory. Throws EAGAIN after waiting for `milliseconds`.
    package func exclusively(within milliseconds: Int, _ body: () throws(SystemError) -> Void) throws(SystemError) {
        let lock = try Directory.open(directory)
        let end = Monotonic.now.adding(milliseconds: milliseconds)
        while clinux_lock(lock.descriptor) != 0 {
            let code = errno
            guard code == EAGAIN, Monotonic.now < end else { throw SystemError(code, "flock", directory) }
            usleep(10_000)
        }
        defer { withExtendedLifetime(lock) {} }
        try body()
    }

    /// Changes all files. After an error, some may be unchanged. Throws ENOTDIR if the directory is a link: in a node
    /// image, it leads to the node's own files.
    package func set(_ isOn: Bool) throws(SystemError) {
        try exclusively(within: 100) { () throws(SystemError) in
            let marker = directory + "/" + Self.marker
            if isOn { _ = try File(path: marker, flags: O_WRONLY | O_CREAT | O_NOFOLLOW) } else { unlink(marker) }
            for name in try Directory.names(directory) where !name.hasPrefix(".") {
                let path = "\(directory)/\(name)/hosts.toml"
                let old: [UInt8]
                // A link leads to one of the node's own files, which does not have the mirror.
                do throws(SystemError) {
                    old = try File(path: path, flags: O_RDONLY | O_NOFOLLOW).contents(limit: Self.maxBytes)
                } catch  where [ELOOP, ENOENT, ENOTDIR].contains(error.errno) { continue }
                let new = Self.text(old, isBypassed: isOn)
                if new != old { try Directory.replaceFile(path, new) }
            }
        }
    }
}
