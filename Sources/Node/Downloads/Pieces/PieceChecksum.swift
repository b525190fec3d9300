import CIsal
import Glibc
import LinuxSystem

/// Detects damage to a piece after its arrival on this node. It does not detect forgery.
package struct PieceChecksum: Equatable, Sendable {
    private var value: UInt32 = 0

    package init(_ bytes: [UInt8]) { value = crc32_gzip_refl(0, bytes, UInt64(bytes.count)) }

    /// It blocks.
    init(_ range: Range<UInt64>, of file: File) throws(SystemError) {
        try file.scan(range) { value = crc32_gzip_refl(value, $0.baseAddress, UInt64($0.count)) }
    }
}

/// Tells apart two versions of a piece. It is keyed for this process, so no peer can forge a match.
struct PieceFingerprint: Equatable, Sendable {
    private let value: Int

    /// It blocks.
    init(_ range: Range<UInt64>, of file: File) throws(SystemError) {
        var hasher = Hasher()
        try file.scan(range) { hasher.combine(bytes: UnsafeRawBufferPointer($0)) }
        value = hasher.finalize()
    }
}

extension File {
    /// Reads through one buffer that fits the CPU's cache. A buffer for a whole piece costs more in page faults than its
    /// checksum does.
    fileprivate func scan(_ range: Range<UInt64>, _ body: (UnsafeBufferPointer<UInt8>) -> Void) throws(SystemError) {
        let buffer = UnsafeMutableBufferPointer<UInt8>.allocate(capacity: 128 << 10)
        defer { buffer.deallocate() }
        for offset in stride(from: range.lowerBound, to: range.upperBound, by: buffer.count) {
            let slice = UnsafeMutableBufferPointer(rebasing: buffer.prefix(Int(range.upperBound - offset)))
            guard try readAll(into: UnsafeMutableRawBufferPointer(slice), at: offset) == slice.count else {
                throw SystemError(EIO, "read a truncated piece")
            }
            body(UnsafeBufferPointer(slice))
        }
    }
}
