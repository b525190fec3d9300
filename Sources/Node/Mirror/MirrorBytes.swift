import Cluster
import Concurrency
import Downloads
import HTTPServing
import LinuxSystem
import NIOCore
import Synchronization

/// A range of a blob, read in slices as its pieces come and as the client takes them.
final class MirrorBytes: StreamedBody {
    /// What a response sends next.
    enum Supply: Sendable {
        case piece(BlobStream.Piece)
        /// One byte, while the piece is still on its way.
        case byte(UInt8)
    }

    /// Gets the part of a piece that the response needs, and the offset in it that is sent next.
    typealias Source = @Sendable (_ range: Range<UInt64>, _ offset: UInt64) async throws -> Supply

    /// Bytes that are read and sent at once.
    private static let sliceBytes: UInt64 = 256 << 10

    private let range: Range<UInt64>
    private let disk: WorkQueue
    private let source: Source
    private let state: Mutex<(offset: UInt64, supply: Supply?)>

    /// Waits for the first bytes, so that an error can still be the response's status.
    init(_ range: Range<UInt64>, _ disk: WorkQueue, source: @escaping Source) async throws {
        self.range = range
        self.disk = disk
        self.source = source
        let first: Supply = try await source(Self.piece(at: range.lowerBound).clamped(to: range), range.lowerBound)
        state = Mutex((range.lowerBound, first))
    }

    private static func piece(at offset: UInt64) -> Range<UInt64> {
        let start: UInt64 = offset - offset % LayerPieces.size
        return start..<start + LayerPieces.size
    }

    /// Without bytes the connection is cut, and the client requests the rest again. Errors were counted and logged where
    /// they arose.
    func next() async -> ByteBuffer? {
        var (offset, supply) = state.withLock { $0 }
        guard offset < range.upperBound else { return nil }
        let piece: Range<UInt64> = Self.piece(at: offset)
        let wanted: Range<UInt64> = piece.clamped(to: range)
        if supply == nil { supply = try? await source(wanted, offset) }
        let slice: Range<UInt64> = offset..<min(offset + Self.sliceBytes, wanted.upperBound)
        let bytes: ByteBuffer? =
            switch supply {
            case .piece(.file(let file)): await disk.run { Self.read(slice, of: file) }
            case .piece(.memory(let bytes)):
                ByteBuffer(bytes: bytes[Int(slice.lowerBound - piece.lowerBound)...].prefix(slice.count))
            case .byte(let byte): ByteBuffer(integer: byte)
            case nil: nil
            }
        offset += UInt64(bytes?.readableBytes ?? 0)
        if case .byte = supply { supply = nil }
        state.withLock { [offset, supply] in $0 = (offset, offset < wanted.upperBound ? supply : nil) }
        return bytes
    }

    /// Nil unless all of the range can be read. It blocks.
    private static func read(_ range: Range<UInt64>, of file: File) -> ByteBuffer? {
        var buffer: ByteBuffer = ByteBufferAllocator().buffer(capacity: range.count)
        let count: Int? = tolerating("cannot read a blob of the mirror") {
            try buffer.writeWithUnsafeMutableBytes(minimumWritableBytes: range.count) {
                try file.readAll(
                    into: UnsafeMutableRawBufferPointer(rebasing: $0[..<range.count]), at: range.lowerBound)
            }
        }
        return count == range.count ? buffer : nil
    }
}
