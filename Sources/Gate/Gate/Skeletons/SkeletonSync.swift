import LinuxSystem

/// Decides when skeletons are synced. syncfs(2) queues all unwritten data of the file system at once, and pulls and every
/// fsync(2) wait behind that. A later sync only risks that a skeleton is built again.
enum SkeletonSync {
    private static let minuteMilliseconds: Int = 60_000
    /// A quarter second of a cloud disk. The limit grows, so that a node that always writes gets its sync too.
    private static let bytesPerMinute: UInt64 = 32 << 20

    /// - Parameters:
    ///   - milliseconds: the age of the oldest unsynced skeleton. Its container starts in the first minute.
    ///   - unwritten: nil if it is unknown.
    static func isDue(after milliseconds: Int, unwritten: @autoclosure () -> UInt64?) -> Bool {
        let minutes = UInt64(milliseconds / minuteMilliseconds)
        return minutes > 0 && (unwritten() ?? 0) <= minutes * bytesPerMinute
    }

    /// Bytes that are dirty or being written, on all disks: Linux has no stable counter for one.
    static func unwrittenBytes() -> UInt64? {
        let bytes: [UInt8]? = tolerating("cannot count dirty pages") { try readProcFile("/proc/meminfo") }
        return bytes.flatMap { unwrittenBytes(meminfo: String(decoding: $0, as: UTF8.self)) }
    }

    static func unwrittenBytes(meminfo: String) -> UInt64? {
        let words: [Substring] = meminfo.split(whereSeparator: \.isWhitespace)
        func bytes(_ name: Substring) -> UInt64? {
            guard let word = words.drop(while: { $0 != name }).dropFirst().first else { return nil }
            return UInt32(word).map { UInt64($0) << 10 }
        }
        guard let dirty: UInt64 = bytes("Dirty:"), let writeback: UInt64 = bytes("Writeback:") else { return nil }
        return dirty + writeback
    }
}
