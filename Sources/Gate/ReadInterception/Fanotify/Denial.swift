import CLinux
import Glibc
import LinuxSystem

/// Denies reads for a process that does nothing else with a group. No failure ends it, and it never allows a read.
package struct Denial {
    /// Room for 341 events of 48 bytes: all are answered at once.
    private let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 16 << 10, alignment: 16)

    /// Limit of read(2) calls per round: some 20,000 events.
    private static let maxReads = 64

    /// The buffer lives as long as the process.
    package init() {}

    /// Denies the event with this number; false when there is none.
    package func deny(_ number: Int32, in group: File) -> Bool {
        var response = clinux_fan_response(fd: number, response: UInt32(CLINUX_FAN_DENY) | UInt32(EIO) << 24)
        return write(group.descriptor, &response, MemoryLayout<clinux_fan_response>.size) >= 0
    }

    /// Denies the events that were not read yet; returns how many.
    package func denyUnread(in group: File) -> Int {
        // The read must not block: a reader that is killed takes its event along, and the read would wait for ever.
        Self.setBlocking(false, group)
        defer { Self.setBlocking(true, group) }
        var denied = 0
        for _ in 0..<Self.maxReads {
            let count = read(group.descriptor, buffer.baseAddress, buffer.count)
            if count < 0 && errno == EAGAIN { break }
            // After any other error the kernel has denied the event that it could not deliver.
            var at = 0
            while count - at >= MemoryLayout<clinux_fan_event>.size {
                let event = buffer.loadUnaligned(fromByteOffset: at, as: clinux_fan_event.self)
                guard event.event_len > 0 else { break }
                at += Int(event.event_len)
                guard event.fd >= 0 else { continue }
                if deny(event.fd, in: group) { denied += 1 }
                close(event.fd)
            }
        }
        return denied
    }

    /// Makes reads of a group blocking or not. The flag belongs to the open file, which other processes share, and
    /// shards need it blocking.
    package static func setBlocking(_ isBlocking: Bool, _ group: File) {
        let flags = fcntl(group.descriptor, F_GETFL)
        guard flags >= 0 else { return }
        _ = fcntl(group.descriptor, F_SETFL, isBlocking ? flags & ~O_NONBLOCK : flags | O_NONBLOCK)
    }
}
