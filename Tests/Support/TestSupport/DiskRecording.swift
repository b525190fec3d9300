import Glibc
import LinuxSystem

/// All writes to a disk, in order. Shows the disk as a power cut at any point would have left it: everything that had
/// been flushed, and a random part of the sectors written since. So one run gives any number of power cuts.
package final class DiskRecording {
    /// A write of `count` bytes to `target`, or a flush when `count` is 0.
    private struct Entry {
        let target: UInt64
        let count: Int
        /// The place of its bytes in the recording.
        let source: UInt64
    }

    private static let headerSize = 16
    private static let sectorSize = 512
    private let recording: File
    private let entries: [Entry]
    /// The disk with everything up to the last flush among the first `taken` entries.
    private let medium: File
    private let mediumPath: String
    private var taken = 0
    /// Writes since that flush.
    private var unflushed: [Entry] = []
    /// The points in time of the flushed writes to btrfs's spare superblock. Each ends a transaction.
    private var btrfsCommits: [UInt64] = []
    private let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: 1 << 20, alignment: 4096)

    /// `medium` is the disk before the first write. It is changed.
    init(_ recording: String, of medium: String) throws(SystemError) {
        self.recording = try File(path: recording, flags: O_RDONLY)
        self.medium = try File(path: medium, flags: O_RDWR)
        mediumPath = medium
        var entries: [Entry] = []
        var at: UInt64 = 0
        let end = try self.recording.size()
        while at + UInt64(Self.headerSize) <= end {
            let header = try self.recording.bytes(at: at, count: Self.headerSize)
            let (target, count) = header.withUnsafeBytes { raw in
                (raw.loadUnaligned(as: UInt64.self), raw.loadUnaligned(fromByteOffset: 8, as: UInt64.self))
            }
            at += UInt64(Self.headerSize)
            entries.append(Entry(target: target, count: Int(count), source: at))
            at += count
        }
        self.entries = entries
    }

    deinit { buffer.deallocate() }

    /// Number of writes and flushes.
    package var count: Int { entries.count }

    /// The point in time after the first `number` writes and flushes, as in `FaultyDisk.recordedBytes`.
    package func bytes(after number: Int) -> UInt64 {
        number == 0 ? 0 : entries[number - 1].source + UInt64(entries[number - 1].count)
    }

    /// A point in time before which every change is part of a committed btrfs transaction, as of the latest cut. The
    /// last transaction was closed at an unknown time before its superblock was written, but after the previous one's.
    package var committedByBtrfs: UInt64 { btrfsCommits.dropLast().last ?? 0 }

    /// Makes a file with the disk as it is after a power cut behind the first `number` writes and flushes. Later calls
    /// must not go back to an earlier point.
    package func cutPower(
        after number: Int, into path: String, using random: inout SeededGenerator
    ) throws {
        while taken < number {
            let entry = entries[taken]
            taken += 1
            if entry.count > 0 {
                unflushed.append(entry)
                continue
            }
            for write in unflushed {
                let bytes = try bytes(of: write)
                try medium.writeAll(UnsafeRawBufferPointer(bytes), at: write.target)
                if Self.isSpareSuperblock(write, bytes) { btrfsCommits.append(write.source) }
            }
            unflushed = []
        }
        try Command.run("cp", "--sparse=always", mediumPath, path)
        let disk = try File(path: path, flags: O_RDWR)
        let share = Double.random(in: 0...1, using: &random)
        for write in unflushed {
            let bytes = try bytes(of: write)
            // btrfs writes both of its superblocks before one flush, and its own tools cannot mend two torn ones.
            let unit = Self.isSpareSuperblock(write, bytes) ? write.count : Self.sectorSize
            for start in stride(from: 0, to: write.count, by: unit)
            where Double.random(in: 0..<1, using: &random) < share {
                let sector = bytes[start..<min(start + unit, write.count)]
                try disk.writeAll(UnsafeRawBufferPointer(rebasing: sector), at: write.target + UInt64(start))
            }
        }
    }

    private static func isSpareSuperblock(_ write: Entry, _ bytes: UnsafeMutableRawBufferPointer) -> Bool {
        write.target == 64 << 20 && bytes.dropFirst(64).starts(with: "_BHRfS_M".utf8)
    }

    /// The bytes of a write, valid until the next call.
    private func bytes(of write: Entry) throws(SystemError) -> UnsafeMutableRawBufferPointer {
        let room = UnsafeMutableRawBufferPointer(rebasing: buffer[..<write.count])
        guard try recording.readAll(into: room, at: write.source) == write.count else {
            throw SystemError(EIO, "read", "a recording that ends early")
        }
        return room
    }
}
