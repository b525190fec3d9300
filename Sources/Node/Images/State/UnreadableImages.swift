import Catalogue
import ChunkCore
import Fetching
import Logging
import OCISpec
import RegistryClient

/// Completes the layers of images whose own repository refuses the node, and holds their containers until then:
/// docs/internals/formats/snapshots.md, "Unreadable images". Repeated reports drive it, so it stores nothing.
@ImageActor
final class UnreadableImages {
    private enum Access { case unchecked, granted, unreachable, refused, withoutSource }

    private struct Entry {
        let snapshot: Digest
        var reportedAt: ContinuousClock.Instant = .now
        var access: Access = .unchecked
        /// Nil while an attempt runs, and if none is needed.
        var nextAttempt: ContinuousClock.Instant? = .now

        var isCurrent: Bool { .now - reportedAt < UnreadableImages.lifetime }
    }

    /// An image that is not reported for this long is complete, or was removed.
    private nonisolated static let lifetime: Duration = .seconds(60)
    private static let retryInterval: Duration = .seconds(10)

    private let dependencies: ImageDependencies
    private var entries: [PullSourceTable.Key: Entry] = [:]

    nonisolated init(_ dependencies: ImageDependencies) { self.dependencies = dependencies }

    func holdsContainers(on snapshot: Digest) -> Bool {
        entries.values.contains {
            $0.snapshot == snapshot && $0.isCurrent && [.unchecked, .refused].contains($0.access)
        }
    }

    /// - Parameter layers: their digests, and then their diff IDs.
    func note(_ image: Reference, snapshot: Digest, layers: [Digest]) {
        guard let digest = image.digest, let sample = layers.first else { return }
        let key = PullSourceTable.Key(image.name, digest)
        entries = entries.filter(\.value.isCurrent)
        guard entries[key] != nil || entries.count < PullSourceTable.maxPulls else { return }
        entries[key, default: Entry(snapshot: snapshot)].reportedAt = .now
        guard let due = entries[key]?.nextAttempt, due <= .now else { return }
        entries[key]?.nextAttempt = nil
        Task {
            let found: Access = await access(to: sample, of: image)
            // An outage does not undo a refusal.
            if found == .granted || [.unchecked, .unreachable].contains(entries[key]?.access) {
                entries[key]?.access = found
            }
            guard found != .granted else { return }
            if entries[key]?.access != .unreachable {
                let hasSource: Bool = await complete(Set(layers), of: image)
                entries[key]?.access = hasSource ? .refused : .withoutSource
            }
            entries[key]?.nextAttempt = .now + Self.retryInterval
        }
    }

    /// For an image whose credentials have arrived.
    func forget(_ key: PullSourceTable.Key) { entries[key] = nil }

    private func access(to layer: Digest, of image: Reference) async -> Access {
        do {
            // A report has no sizes. If a host refuses HEAD, that can only cost the image its laziness.
            let blob = Descriptor(mediaType: "", digest: layer, size: 1)
            try await RegistryAccess.ask(dependencies.registry, for: blob, of: image)
            return .granted
        } catch { return (error as? RegistryError)?.isOutage == true ? .unreachable : .refused }
    }

    /// False if one of them has no source left, so that waiting cannot help.
    private func complete(_ layers: Set<Digest>, of image: Reference) async -> Bool {
        let queue: FetchEventQueue = dependencies.fetchQueue
        let blobs: [BlobKey] = await queue.incompleteLayers().filter { layers.contains($0.blob) }
        guard await !queue.lost().keys.contains(where: blobs.contains) else { return false }
        dependencies.logger.info(
            "the node cannot read an image's repository, so its containers wait for the layers that it shares",
            metadata: ["image": "\(image)"])
        _ = await queue.prefetch(blobs) { _ in }
        return await !queue.lost().keys.contains(where: blobs.contains)
    }
}
