import CLinux
import Glibc
import LinuxSystem

/// A fanotify group of class pre-content, which is asked before a range of a marked file is read (fanotify(7), Linux
/// 6.14).
///
/// The queue is unlimited, since the kernel lets readers through with zeros when it overflows (docs/internals/kernel.md, law 2).
/// Any process that holds the group's descriptor can answer any of its events by number (law 4). Thread-safe: each call
/// is one system call.
package final class Group: Sendable {
    /// The group's descriptor. It must stay open as long as a partly filled mount lives (law 3).
    package let file: File

    /// Adopts the group of a predecessor.
    package init(adopting file: File) { self.file = file }

    /// A new group. EPERM without CAP_SYS_ADMIN. Linux before 6.14 makes it too, and refuses its marks (EINVAL).
    package convenience init() throws(SystemError) {
        let flags =
            CLINUX_FAN_CLASS_PRE_CONTENT | CLINUX_FAN_CLOEXEC | CLINUX_FAN_UNLIMITED_QUEUE | CLINUX_FAN_UNLIMITED_MARKS
        let descriptor: Int32
        do throws(SystemError) {
            descriptor = try retrying("fanotify_init", "pre-content group") {
                // A 64-bit kernel adds O_LARGEFILE, whose value depends on the architecture.
                clinux_fanotify_init(UInt32(flags), UInt32(O_RDONLY | O_CLOEXEC))
            }
        } catch  where error.errno == EMFILE {
            throw SystemError(EMFILE, error.call, "too many groups: raise the sysctl fs.fanotify.max_user_groups")
        }
        self.init(adopting: File(owning: descriptor))
    }

    /// Asks for an event before each read of `target`. Only files that are opened after this raise events, whichever
    /// process opens them. So mark before the mount (law 1), and write through a descriptor that was opened before the
    /// mark (law 6). Idempotent.
    package func mark(_ target: File) throws(SystemError) {
        try retrying("fanotify_mark add") {
            clinux_fanotify_mark_fd(
                file.descriptor, UInt32(CLINUX_FAN_MARK_ADD), UInt64(CLINUX_FAN_PRE_ACCESS), target.descriptor)
        }
    }

    /// Ends the events of `target` at once, also on a live mount. It is no error if there is no mark.
    package func unmark(_ target: File) throws(SystemError) {
        do throws(SystemError) {
            try retrying("fanotify_mark remove") {
                clinux_fanotify_mark_fd(
                    file.descriptor, UInt32(CLINUX_FAN_MARK_REMOVE), UInt64(CLINUX_FAN_PRE_ACCESS), target.descriptor)
            }
        } catch  where error.errno == ENOENT {}
    }

    /// The inode numbers of the files that have a mark.
    package func markedInodes() throws(SystemError) -> [UInt64] {
        let path: String = "/proc/self/fdinfo/\(file.descriptor)"
        let prefix: String = "fanotify ino:"
        let lines: [Substring] = String(decoding: try readProcFile(path), as: UTF8.self).split(separator: "\n")
        return try lines.filter { $0.hasPrefix(prefix) }.map { line throws(SystemError) in
            guard let inode = UInt64(line.dropFirst(prefix.count).prefix { $0 != " " }, radix: 16) else {
                throw SystemError(EINVAL, "parse", path)
            }
            return inode
        }
    }

    /// One event as read: answer it through `PendingAccess`, never twice.
    package struct Event: Sendable {
        /// The event's descriptor number, by which it is answered.
        package var descriptor: Int32
        /// The reading process (0 from another pid namespace).
        package var pid: Int32
        /// The bytes to be read; nil when the kernel sent no range, which means the whole file.
        package var range: Range<UInt64>?
    }

    /// Room for eight events of 48 bytes. Reading more at once answers no event faster.
    package static let bufferSize = 8 * 48

    /// Waits for events and reads them into `buffer`; `forEachEvent` takes them out. Returns how many bytes were read:
    /// none when `Thread.interrupt` ended the wait. EINVAL if the next event does not fit.
    package func read(into buffer: UnsafeMutableRawBufferPointer) throws(SystemError) -> Int {
        let count = Glibc.read(file.descriptor, buffer.baseAddress, buffer.count)
        if count >= 0 { return count }
        let code = errno
        switch code {
        case EINTR: return 0
        case EBADF, EFAULT: fatalError("read fanotify group: errno \(code), a bug in this program")
        default: throw SystemError(code, "read fanotify group")
        }
    }

    /// Calls `body` for each event that was read.
    package static func forEachEvent(in buffer: UnsafeRawBufferPointer, _ body: (Event) -> Void) {
        let headerSize = MemoryLayout<clinux_fan_event>.size
        var at = 0
        while at + headerSize <= buffer.count {
            let header = buffer.loadUnaligned(fromByteOffset: at, as: clinux_fan_event.self)
            let length = Int(header.event_len)
            guard length >= headerSize, at + length <= buffer.count else { break }
            body(
                Event(
                    descriptor: header.fd, pid: header.pid,
                    range: range(in: buffer, from: at + Int(header.metadata_len), to: at + length)))
            at += length
        }
    }

    private static func range(in buffer: UnsafeRawBufferPointer, from: Int, to end: Int) -> Range<UInt64>? {
        var at = from
        let size = MemoryLayout<clinux_fan_range>.size
        while at + 4 <= end {
            let type = buffer[at]
            let length = Int(buffer.loadUnaligned(fromByteOffset: at + 2, as: UInt16.self))
            guard length >= 4, at + length <= end else { return nil }
            if type == UInt8(CLINUX_FAN_EVENT_INFO_TYPE_RANGE), length >= size {
                let record = buffer.loadUnaligned(fromByteOffset: at, as: clinux_fan_range.self)
                let (end, overflow) = record.offset.addingReportingOverflow(record.count)
                return record.offset..<(overflow ? .max : end)
            }
            at += length
        }
        return nil
    }

    /// Answers the event with this number. False when no reader waits under it: it was answered already, or its reader
    /// died.
    @discardableResult
    package func answer(_ descriptor: Int32, _ verdict: ReadVerdict) -> Bool {
        var response = clinux_fan_response(fd: descriptor, response: UInt32(CLINUX_FAN_ALLOW))
        if case .deny(let refusal) = verdict {
            response.response = UInt32(CLINUX_FAN_DENY) | UInt32(refusal.number) << 24
        }
        while true {
            let count = write(file.descriptor, &response, MemoryLayout<clinux_fan_response>.size)
            if count >= 0 { return true }
            switch errno {
            case EINTR: continue
            case ENOENT: return false
            // Any other error would leave a reader blocked for ever. It is a bug, and a restart of this process answers
            // the event.
            case let code: fatalError("fanotify response for \(descriptor): errno \(code)")
            }
        }
    }
}
