import Cluster
import LinuxSystem
import Synchronization

/// The file into which the mirror downloads a blob. Its spool serves the pieces from there, so that they are written once.
/// Thread-safe; its calls block.
///
/// A pull that shares the spool may fetch a piece again after the mirror has hashed it. So only the mirror replaces pieces.
package final class BlobDraft: Sendable {
    let file: File
    private let takeSpace: @Sendable (UInt64) throws -> Void
    private let written = Mutex<Set<Int>>([])

    /// - Parameter takeSpace: throws if the disk has no room for so many more bytes.
    package init(_ file: File, takeSpace: @escaping @Sendable (UInt64) throws -> Void) {
        self.file = file
        self.takeSpace = takeSpace
    }

    /// False if the file has an earlier version of the piece, and keeps it.
    @discardableResult
    func write(_ number: Int, replaces: Bool, _ bytes: () throws -> [UInt8]) throws -> Bool {
        try written.withLock { written in
            let isNew: Bool = !written.contains(number)
            guard isNew || replaces else { return false }
            // Under the lock, only one piece at a time is on the heap.
            let piece: [UInt8] = try bytes()
            if isNew { try takeSpace(UInt64(piece.count)) }
            try file.writeAll(piece, at: UInt64(number) * LayerPieces.size)
            written.insert(number)
            return true
        }
    }
}
