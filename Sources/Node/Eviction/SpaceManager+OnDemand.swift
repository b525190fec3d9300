import ChunkCore
import Fetching
import ImageState
import Prefetching
import Settings

// The exceptions to reserved space: docs/operate/storage.md, "Reading on demand".
//
// An image enters `Hydrator.onDemand` when its first mount asks for that. It leaves when another request has reserved
// its space, when containerd takes it, and when it is unmounted.
extension SpaceManager {
    /// Limit of the blobs that the gate is told of. Their list must stay below `Limits.maxManifestSize`.
    private static let maxExceptions: Int = 60_000

    /// Runs a mount that asks to be read on demand. An image that is already mounted keeps its space and its hydration.
    package func readingOnDemand<Value: Sendable>(
        _ image: Digest, _ mount: @Sendable () async throws -> Value
    ) async throws -> Value {
        await onDemandList.awaitRestore()
        let value = try await evictor.locks.holding(image) { @ImageActor in
            if !evictor.table.isMounted(image), hydrator.onDemand.insert(image).inserted { await onDemandList.save() }
            return try await mount()
        }
        countAccepted(image)
        await sendPolicy()
        return value
    }

    /// Has these images hydrated like any other.
    func endReadingOnDemand(_ images: Set<Digest>) async {
        await onDemandList.awaitRestore()
        let ended = hydrator.onDemand.intersection(images)
        guard !ended.isEmpty else { return }
        hydrator.onDemand.subtract(ended)
        for image in ended { hydrator.start(image) }
        await onDemandList.save()
    }

    /// The images whose mounts have asked for it.
    package func mountedOnDemand() async -> Set<Digest> {
        await onDemandList.awaitRestore()
        return hydrator.onDemand
    }

    func isReadOnDemand(_ image: Digest) -> Bool {
        evictor.table.isMounted(image) && (!hydrator.settings.enabled || hydrator.onDemand.contains(image))
    }

    func maintainOnDemand() async {
        await onDemandList.awaitRestore()
        guard evictor.table.isComplete else { return }
        await endReadingOnDemand(
            hydrator.onDemand.filter { evictor.table.status(of: $0).role != .mounted && evictor.locks.held[$0] == nil })
        await sendPolicy()
    }

    /// Calls run in order, so that an older policy cannot replace a newer one.
    package func sendPolicy() async {
        let call = Task { [earlier = reservations.sending] in
            await earlier?.value
            await sendPolicyNow()
        }
        reservations.sending = call
        await call.value
    }

    private func sendPolicyNow() async {
        guard evictor.table.isComplete, let connection = dependencies.gate.current?.number else { return }
        let states = evictor.table.states
        let images = hydrator.settings.enabled ? hydrator.onDemand : Set(states.keys)
        let blobs = images.filter(isReadOnDemand).flatMap { states[$0]?.info.blobs ?? [] }.filter { !$0.fullyCached }
        let policy = ReservationPolicy(
            areRequired: hydrator.settings.enabled, exceptions: Set(blobs.prefix(Self.maxExceptions).map(\.digest)),
            minFreePercent: quota.minFreePercent)
        guard reservations.lastSent.map({ $0 == (connection, policy) }) != true else { return }
        reservations.lastSent = (connection, policy)
        let isSent: Bool? = await toleratingAbsence("cannot tell chunkgate to require reservations") {
            try await dependencies.gate.requireReservations(policy)
            return true
        }
        if isSent != true { reservations.lastSent = nil }
    }
}
