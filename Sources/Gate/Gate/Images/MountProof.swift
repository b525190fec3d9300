import ChunkCore
import Glibc
import ImageFormat
import LinuxSystem
import ReadInterception
import Synchronization

/// Events of one blob's file that this process has raised on purpose.
final class ProofCounter: Sendable {
    private struct Proof {
        let loopOffset: UInt64?
        var events = 0
    }
    /// nil while nothing is being proven.
    private let proof = Mutex<Proof?>(nil)

    /// Runs `body` while own events are counted, and returns their number. A loop device reads on a kernel thread, so its
    /// event is recognized as a request for just the page at `loopOffset`.
    func count(loopOffset: UInt64? = nil, during body: () -> Void) -> Int {
        proof.withLock { $0 = Proof(loopOffset: loopOffset) }
        body()
        return proof.withLock { $0.take()?.events ?? 0 }
    }

    /// Notes an event; false unless it belongs to a proof.
    func note(_ range: Range<UInt64>, isOwn: Bool) -> Bool {
        proof.withLock { proof in
            guard let running = proof else { return false }
            let isOnePage: Bool = Paging.current.isOnePage(range)
            guard isOwn || (isOnePage && running.loopOffset.map(range.contains) == true) else { return false }
            proof?.events += 1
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
    /// page is cached. Throws for the first blob whose read raises no event, or succeeds although it was denied.
    static func require(
        _ image: StoredImage, _ blobs: [OpenBlob], bootstrap: UnsafeRawBufferPointer, hasEvents: Bool,
        isOnLoopDevices: Bool
    ) throws(StoreError) {
        // If reads raise no event, the file must be the one that this process has open.
        for blob in image.blobs where (blob.isFullyCached || !hasEvents) && !blob.isInPlace {
            throw StoreError(
                .unguarded,
                "\(blob.path) was removed or replaced by another program. The image was not mounted; try again",
                errno: EIO)
        }
        // Device files need no proof: the kernel has no other way to their bytes than this process.
        guard hasEvents else { return }
        let partial = Set(image.blobs.indices.filter { !image.blobs[$0].isFullyCached }.map { $0 + 1 })
        guard !partial.isEmpty else { return }
        let locations: [Int: DataLocation]
        do throws(ErofsError) {
            locations = try DataFinder.find(bootstrap, devices: partial, maxInodes: maxInodes) { device, range in
                absentByte(of: image.blobs[device - 1], in: range)
            }
        } catch { throw StoreError(.invalidBootstrap, "\(error)", errno: EINVAL) }
        let root: File = try attempt("open \(image.mountPath)") { () throws(SystemError) in
            try Directory.open(image.mountPath)
        }
        for device in partial.sorted() {
            let open = blobs[device - 1]
            let location: DataLocation? = locations[device]
            guard let absent = location?.deviceOffset ?? absentByte(of: open.blob, in: 0..<open.blob.boundaries.rawSize)
            else { continue }
            // If the search found no file, there may be none with absent data, or the search was cut short. So the
            // backing file itself is read.
            let file: File? = tolerating("cannot open a file to test a mount") {
                if let location { return try File(beneath: root, path: location.path, flags: O_RDONLY) }
                return try File(path: open.blob.path, flags: O_RDONLY | O_NOFOLLOW)
            }
            var succeeded = false
            let events: Int = open.proof.count(loopOffset: isOnLoopDevices ? absent : nil) {
                succeeded = readPage(file, at: location?.offset ?? absent)
            }
            let isAbsent: Bool = absentByte(of: open.blob, in: absent..<absent + 1) != nil
            // The last chunk may have come meanwhile, which ends the mark.
            guard let flaw = flaw(events: events, succeeded: succeeded, isAbsent: isAbsent), !open.blob.isFullyCached
            else { continue }
            throw StoreError(
                .unguarded,
                "reads of blob \(open.blob.key.blob) through \(image.mountPath) \(flaw): absent data would be read "
                    + "as zeros. The image was not mounted; report this", errno: EIO)
        }
    }

    /// What is wrong with reads of a mount; nil if the proof holds. If the page is not absent any more, another reader may
    /// have brought it into the cache.
    static func flaw(events: Int, succeeded: Bool, isAbsent: Bool) -> String? {
        events == 0 ? "raise no event" : succeeded && isAbsent ? "succeed although they are denied" : nil
    }

    /// The first byte of `range` that lies in an absent chunk.
    private static func absentByte(of blob: Blob, in range: Range<UInt64>) -> UInt64? {
        blob.boundaries.chunks(covering: range).first { !blob.resident.contains($0) }
            .map { max(range.lowerBound, blob.boundaries.range(of: $0).lowerBound) }
    }

    /// Reads one byte, without read-ahead. Returns whether that succeeded.
    private static func readPage(_ file: File?, at offset: UInt64) -> Bool {
        guard let file else { return false }
        posix_fadvise(file.descriptor, 0, 0, POSIX_FADV_RANDOM)
        return (try? file.bytes(at: offset, count: 1)) != nil
    }
}
