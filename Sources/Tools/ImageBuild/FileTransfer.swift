import ChunkCore
import Glibc
import Integrity
import LinuxSystem

/// Reading and copying files with their digest. All functions here block, so call them from `onThread` only.
enum FileTransfer {
    /// Bytes per read: large enough that the cost of system calls does not matter.
    static let pieceSize = 1 << 20

    /// Reads a file in pieces, in order.
    static func each(
        _ file: File, _ cancellation: Cancellation, _ take: (UnsafeRawBufferPointer) throws -> Void
    ) throws {
        let buffer = UnsafeMutableRawBufferPointer.allocate(byteCount: pieceSize, alignment: 4096)
        defer { buffer.deallocate() }
        var offset: UInt64 = 0
        while true {
            try cancellation.check()
            let count = try file.readAll(into: buffer, at: offset)
            guard count > 0 else { return }
            try take(UnsafeRawBufferPointer(rebasing: buffer[..<count]))
            offset += UInt64(count)
            if count < buffer.count { return }
        }
    }

    /// SHA-256 of a whole file.
    static func digest(of path: String, _ cancellation: Cancellation) throws -> Digest {
        var hasher = SHA256()
        try each(try File(path: path, flags: O_RDONLY), cancellation) { hasher.update($0) }
        return hasher.finalize()
    }

    /// Copies a file, which must have this digest and size.
    static func copy(
        from source: String, to target: String, expecting digest: Digest, size: UInt64, _ cancellation: Cancellation
    ) throws {
        var hasher = SHA256()
        let output = try File(path: target, flags: O_WRONLY | O_CREAT | O_TRUNC)
        var done: UInt64 = 0
        try each(try File(path: source, flags: O_RDONLY), cancellation) { piece in
            hasher.update(piece)
            try output.writeAll(piece, at: done)
            done += UInt64(piece.count)
        }
        let found = hasher.finalize()
        guard done == size, found == digest else {
            throw ImageBuildError(
                .corruptSource, "\(source): expected \(size) bytes with \(digest), found \(done) with \(found)")
        }
    }

}
