import Concurrency
import HTTPServing
import LinuxSystem
import NIOCore
import Synchronization

/// A range of a blob, read in slices as they come and as the client takes them.
final class MirrorBytes: StreamedBody {
    /// Bytes that are read and sent at once.
    private static let sliceBytes: UInt64 = 256 << 10

    private let end: UInt64
    private let disk: WorkQueue
    /// The file with the byte at an offset, and the end of the bytes that it has. Nil when the byte will never come.
    private let place: @Sendable (UInt64) async -> (file: File, end: UInt64)?
    private let offset: Mutex<UInt64>

    init(
        _ range: Range<UInt64>, _ disk: WorkQueue,
        place: @escaping @Sendable (UInt64) async -> (file: File, end: UInt64)?
    ) {
        end = range.upperBound
        self.disk = disk
        self.place = place
        offset = Mutex(range.lowerBound)
    }

    func next() async -> ByteBuffer? {
        let from = offset.withLock { $0 }
        guard let (file, there) = await place(from), from < there else { return nil }
        let count = Int(min(Self.sliceBytes, min(there, end) - from))
        // If the file cannot be read, the connection is cut, and the client goes on at the registry.
        let read = await disk.run {
            tolerating("cannot read a blob of the mirror") { try file.bytes(at: from, count: count) }
        }
        guard let bytes = read, !bytes.isEmpty else { return nil }
        offset.withLock { $0 += UInt64(bytes.count) }
        return ByteBuffer(bytes: bytes)
    }
}
