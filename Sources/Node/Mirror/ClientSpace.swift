import ChunkCore
import Downloads
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization

/// Counts what a served layer makes the client write, and gives up the node's optional copies for it. Thread-safe.
final class ClientSpace: Sendable {
    /// The client stores the blob, and then its files. Most layers unpack to two or three times their size.
    private static let writesPerByte: UInt64 = 4
    /// How long the files are expected after the last piece. The disk's own figures show them by then.
    private static let unpackTime: Duration = .seconds(30)

    private let spools: SpoolTable
    private let cache: BlobCache
    /// A pod may never write what it reads, and must not make the node give up anything.
    private let isForPods: Bool
    private let claims = Mutex<[Digest: (id: UInt64, lastPiece: ContinuousClock.Instant)]>([:])

    init(_ dependencies: MirrorService.Dependencies) {
        spools = dependencies.spools
        cache = dependencies.cache
        isForPods = dependencies.isForPods
    }

    /// Notes that the client is to get a layer from this offset, so that no new copy takes its space.
    func expect(_ blob: Descriptor, from offset: UInt64) {
        guard blob.size > BlobCache.smallSize, !isForPods else { return }
        let (budget, total) = (spools.budget, Self.writesPerByte * min(blob.size, SpaceLedger.maxSize))
        claims.withLock { claims in
            let id: UInt64 = claims[blob.digest]?.id ?? budget.begin([blob.digest: total])
            claims[blob.digest] = (id, .now)
            budget.note(id, done: offset, of: total)
        }
    }

    /// Call it once a piece has arrived, so that a layer which is merely listed evicts nothing. It blocks.
    func makeRoom(for blob: Descriptor, from offset: UInt64) {
        guard blob.size > BlobCache.smallSize, !isForPods else { return }
        expect(blob, from: offset)
        func shortfall() -> UInt64 { tolerating("cannot measure the disk") { try spools.budget.shortfall() } ?? 0 }
        guard shortfall() > 0 else { return }
        spools.dropUnused()
        // The keys of layers need their images' configs.
        cache.shrink(by: shortfall(), unusedFor: .zero) { $0.digest == blob.digest || $0.size <= BlobCache.smallSize }
    }

    /// Runs every few seconds.
    func expire() {
        claims.withLock { claims in
            for (digest, claim) in claims where .now - claim.lastPiece > Self.unpackTime {
                spools.budget.end(claim.id)
                claims[digest] = nil
            }
        }
    }
}
