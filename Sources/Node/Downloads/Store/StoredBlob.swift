import ChunkCore
import Cluster
import Concurrency
import Glibc
import Integrity
import LinuxSystem
import OCISpec
import Synchronization

/// A whole blob in a file. No piece leaves it unless it matches its checksum. A blob that this process has not
/// downloaded gets its checksums when it is first read, and is verified against its digest then. Thread-safe.
package final class StoredBlob: Sendable {
    /// Opens the blob's file. It blocks.
    typealias Opener = @Sendable () throws(SystemError) -> File

    package let blob: Descriptor
    private let open: Opener
    private let work: WorkQueue
    private let onLoss: @Sendable (StoredBlob) -> Void
    private let checksums: Mutex<[PieceChecksum]?>
    private let verification = SingleFlight<Digest, Bool>()

    /// - Parameter onLoss: is called on a thread of `work` if the file is missing or damaged.
    init(
        _ blob: Descriptor, checksums: [PieceChecksum]? = nil, work: WorkQueue, open: @escaping Opener,
        onLoss: @escaping @Sendable (StoredBlob) -> Void
    ) {
        self.blob = blob
        self.checksums = Mutex(checksums)
        self.work = work
        self.open = open
        self.onLoss = onLoss
    }

    /// Whether the blob matches its digest. Nil if that is still being found out after `limit`.
    package func verify(within limit: Duration? = nil) async -> Bool? {
        if checksums.withLock({ $0 != nil }) { return true }
        return try? await verification.begin(blob.digest) { await self.hash() }.flight.wait(atMost: limit)
    }

    /// One job for each piece, so that a large blob does not keep the threads from small ones.
    private func hash() async -> Bool {
        if checksums.withLock({ $0 != nil }) { return true }
        let hasher = BlobHasher()
        var found: [PieceChecksum] = []
        for number in 0..<LayerPieces.count(in: blob.size) {
            let checksum: PieceChecksum? = await work.run { [self] in
                read(LayerPieces.range(of: number, in: blob.size)).map(hasher.add)
            }
            guard let checksum else { return false }
            found.append(checksum)
        }
        guard hasher.finalize() == blob.digest else {
            await work.run { self.onLoss(self) }
            return false
        }
        checksums.withLock { [found] in $0 = found }
        return true
    }

    /// The blob's file, if this piece of it is intact. Nil unless the blob is verified.
    /// - Parameter opened: the file of an earlier piece, which outlasts the blob's eviction.
    /// - Parameter threads: those of the caller, if it has its own.
    package func file(withPiece number: Int, opened: File? = nil, on threads: WorkQueue? = nil) async -> File? {
        guard let expected: PieceChecksum = checksums.withLock({ $0?[number] }) else { return nil }
        return await (threads ?? work).run { [self] in
            withFile(opened) { file throws(SystemError) in
                try PieceChecksum(LayerPieces.range(of: number, in: blob.size), of: file) == expected ? file : nil
            }
        }
    }

    /// An intact piece. Nil unless the blob is verified.
    package func piece(_ number: Int) async -> [UInt8]? {
        guard await file(withPiece: number) != nil else { return nil }
        return await work.run { [self] in read(LayerPieces.range(of: number, in: blob.size)) }
    }

    /// Bytes that are not verified. It blocks.
    package func read(_ range: Range<UInt64>) -> [UInt8]? {
        withFile { file throws(SystemError) in try file.bytes(at: range.lowerBound, count: range.count) }
    }

    /// The blob is lost if `body` returns nil.
    private func withFile<Value>(_ opened: File? = nil, _ body: (File) throws(SystemError) -> Value?) -> Value? {
        do throws(SystemError) {
            let file: File = if let opened { opened } else { try open() }
            if try file.size() == blob.size, let value = try body(file) { return value }
        } catch {
            if error.errno != ENOENT { ToleratedErrors.note("cannot read a stored blob", error) }
            // A lack of descriptors or memory says nothing about the blob.
            guard [ENOENT, ELOOP, EISDIR, EIO, EBADMSG, EUCLEAN].contains(error.errno) else { return nil }
        }
        onLoss(self)
        return nil
    }
}

/// Hashes a blob's pieces in order, on any threads.
// @unchecked: its user passes one piece after the other.
final class BlobHasher: @unchecked Sendable {
    private var hasher = SHA256()

    func add(_ piece: [UInt8]) -> PieceChecksum {
        piece.withUnsafeBytes { hasher.update($0) }
        return PieceChecksum(piece)
    }

    func finalize() -> Digest { hasher.finalize() }
}
