import ChunkModel
import Glibc
import ImageFormat
import LinuxSystem
import Synchronization

/// Events of one blob's file that this process has raised on purpose.
final class ProofCounter: Sendable {
    /// nil while nothing is being proven.
    private let events = Mutex<Int?>(nil)

    /// Runs `body` while own events are counted, and returns their number.
    func count(during body: () -> Void) -> Int {
        events.withLock { $0 = 0 }
        body()
        return events.withLock { $0.take() ?? 0 }
    }

    /// Notes an event of this process; false when none is expected.
    func note() -> Bool {
        events.withLock { events in
            guard let count = events else { return false }
            events = count + 1
            return true
        }
    }
}

/// Shows that a mount raises events before it is given out. Reads of absent data succeed with zeros when the mark is on
/// another file than the mount reads, when it came too late, or when nothing reads the group.
enum MountProof {
    /// Limit of inodes in the search for a file with absent data. It costs about as much as hashing their bootstrap.
    private static let maxInodes = 200_000

    /// Reads an absent page of each partly fetched blob through the mount. The shard denies these reads, so that no
    /// page is cached. Throws for the first blob whose file raises no event.
    static func require(
        _ image: StoredImage, _ blobs: [OpenBlob], bootstrap: UnsafeRawBufferPointer, hasEvents: Bool
    ) throws(StoreError) {
        // If reads raise no event, the file must be the one that this process has open.
        for blob in image.blobs where (blob.isGraduated || !hasEvents) && !blob.isInPlace {
            throw StoreError(
                .unguarded,
                "\(blob.path) was removed or replaced by another program. The image was not mounted; try again",
                errno: EIO)
        }
        // Device files need no proof: the kernel has no other way to their bytes than this process.
        guard hasEvents else { return }
        let partial = Set(image.blobs.indices.filter { !image.blobs[$0].isGraduated }.map { $0 + 1 })
        guard !partial.isEmpty else { return }
        let places: [Int: DataPlace]
        do throws(ErofsError) {
            places = try DataFinder.find(bootstrap, devices: partial, maxInodes: maxInodes) { device, range in
                absentByte(of: image.blobs[device - 1], in: range)
            }
        } catch { throw StoreError(.invalidBootstrap, "\(error)", errno: EINVAL) }
        let root: File = try attempt("open \(image.mountPath)") { () throws(SystemError) in
            try Directory.open(image.mountPath)
        }
        for device in partial.sorted() {
            let open = blobs[device - 1]
            // If the search found no file, there may be none with absent data, or the search was cut short. So the
            // backing file itself is read.
            let read =
                if let place = places[device] {
                    { readPage(try? File(beneath: root, path: place.path, flags: O_RDONLY), at: place.offset) }
                } else if let at = absentByte(of: open.blob, in: 0..<open.blob.boundaries.rawSize) {
                    { readPage(try? File(path: open.blob.path, flags: O_RDONLY | O_NOFOLLOW), at: at) }
                } else {
                    {}
                }
            let isAbsent = places[device] != nil || open.blob.resident.count < open.blob.boundaries.count
            // The last chunk may have come meanwhile, which ends the mark.
            guard open.proof.count(during: read) == 0, isAbsent, !open.blob.isGraduated else { continue }
            throw StoreError(
                .unguarded,
                "reads of blob \(open.blob.key.blob) through \(image.mountPath) raise no event: absent data would be read "
                    + "as zeros. The image was not mounted; report this", errno: EIO)
        }
    }

    /// The first byte of `range` that lies in an absent chunk.
    private static func absentByte(of blob: Blob, in range: Range<UInt64>) -> UInt64? {
        blob.boundaries.chunks(covering: range).first { !blob.resident.contains($0) }
            .map { max(range.lowerBound, blob.boundaries.range(of: $0).lowerBound) }
    }

    /// Reads one byte, without read-ahead. What the read returns does not matter: it is denied.
    private static func readPage(_ file: File?, at offset: UInt64) {
        guard let file else { return }
        posix_fadvise(file.descriptor, 0, 0, POSIX_FADV_RANDOM)
        _ = try? file.bytes(at: offset, count: 1)
    }
}
