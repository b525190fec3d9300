import Concurrency
import HTTPServing
import LinuxSystem
import NIOCore
import Synchronization

/// A range of a blob, read in slices as they come and as the client takes them.
final class MirrorBytes: StreamedBody {
    /// Bytes that are read and sent at once.
    private static let sliceBytes: UInt64 = 256 << 10

    /// Where the byte at an offset is.
    enum Place: Sendable {
        /// With the end of the bytes that the file has.
        case file(File, end: UInt64)
        case byte(UInt8)
    }

    private let end: UInt64
    private let disk: WorkQueue
    /// Nil when the byte will never come.
    private let place: @Sendable (UInt64) async -> Place?
    private let offset: Mutex<UInt64>

    init(_ range: Range<UInt64>, _ disk: WorkQueue, place: @escaping @Sendable (UInt64) async -> Place?) {
        end = range.upperBound
        self.disk = disk
        self.place = place
        offset = Mutex(range.lowerBound)
    }

    /// Nil unless all of the range can be read. It blocks.
    static func read(_ range: Range<UInt64>, of file: File) -> [UInt8]? {
        let bytes: [UInt8]? = tolerating("cannot read a blob of the mirror") {
            try file.bytes(at: range.lowerBound, count: range.count)
        }
        return bytes?.count == range.count ? bytes : nil
    }

    /// The same, read straight into the buffer that is sent.
    private static func slice(_ range: Range<UInt64>, of file: File) -> ByteBuffer? {
        var buffer: ByteBuffer = ByteBufferAllocator().buffer(capacity: range.count)
        let count: Int? = tolerating("cannot read a blob of the mirror") {
            try buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: range.count) {
                try file.readAll(
                    into: UnsafeMutableRawBufferPointer(rebasing: $0[..<range.count]), at: range.lowerBound)
            }
        }
        return count == range.count ? buffer : nil
    }

    func next() async -> ByteBuffer? {
        let from = offset.withLock { $0 }
        guard from < end else { return nil }
        let read: ByteBuffer? =
            switch await place(from) {
            case .file(let file, let there):
                await disk.run { [end] in Self.slice(from..<min(from + Self.sliceBytes, there, end), of: file) }
            case .byte(let byte): ByteBuffer(integer: byte)
            case nil: nil
            }
        // Without bytes the connection is cut, and the client goes on at the registry.
        guard let bytes = read else { return nil }
        offset.withLock { $0 += UInt64(bytes.readableBytes) }
        return bytes
    }
}
