internal import Catalogue
internal import Concurrency
internal import LinuxSystem
internal import Synchronization

/// What chunksnap counts for chunkd's metrics. Thread-safe.
final class SnapshotCounters: Sendable {
    /// The body of `POST /v1/snapshotter-counters`.
    struct Totals: Encodable, Equatable {
        var errors: [String: UInt64] = Dictionary(
            uniqueKeysWithValues: SnapshotError.Code.allCases.map { ($0.rawValue, 0) })
        var skippedLayers: UInt64 = 0
        var undecidedLayers: UInt64 = 0
        var ledgerDamage: DatabaseDamage?
        var toleratedErrors: UInt64 = 0
        var running: [String] = []
        var nativeImages: [String] = []
        /// Each is sent once.
        var unpackedImages: [UnpackedImage] = []
    }

    /// An image that chunkd had pulled, and that containerd unpacks because a layer could not be mounted.
    struct UnpackedImage: Encodable, Equatable {
        let reference: String
        let manifestDigest: String
        let reason: String
    }

    /// Unchanged totals are sent again after this many seconds, because a restarted chunkd has lost them.
    private static let repeatSeconds: Int = 15

    private let totals: Mutex<Totals> = Mutex(Totals())
    private let haveContainersChanged: Atomic<Bool> = Atomic(false)

    func noteContainers() { haveContainersChanged.store(true, ordering: .relaxed) }

    func count(_ change: (inout Totals) -> Void) { totals.withLock { change(&$0) } }

    /// Eight such notes fit into a report.
    func noteUnpacked(_ target: LayerTarget, because reason: String) {
        let image = UnpackedImage(
            reference: String(target.reference.prefix(512)), manifestDigest: "\(target.manifest)",
            reason: String(reason.prefix(256)))
        count { $0.unpackedImages = $0.unpackedImages.suffix(7) + [image] }
    }

    /// Sends the totals within a second of each change. Runs until it is cancelled.
    func report(_ service: SnapshotService, send: (Totals) async -> Void) async throws {
        var sent: Totals = Totals()
        var age: Int = Self.repeatSeconds
        while true {
            try await Task.sleep(for: .seconds(1))
            age += 1
            if haveContainersChanged.exchange(false, ordering: .relaxed) || age >= Self.repeatSeconds,
                let use: ContainerUse = await tolerating(
                    "cannot list the containers", { try await ContainerUse(service, mounts: MountEntry.all()) })
            {
                count { ($0.running, $0.nativeImages) = (use.running, use.nativeImages) }
            }
            var current: Totals = totals.withLock { totals in
                defer { totals.unpackedImages = [] }
                return totals
            }
            current.ledgerDamage = service.ledger.damage
            current.toleratedErrors = ToleratedErrors.count
            guard current != sent || age >= Self.repeatSeconds else { continue }
            await send(current)
            (sent, age) = (current, 0)
        }
    }
}
