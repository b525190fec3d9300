import Catalogue
import ChunkCore
import FetchScheduling
import Fetching
import ImageState
import Integrity
import Prefetching

/// The layers that all their repositories refuse and that no peer has: docs/internals/formats/containerd.md, "Refused
/// images". The watchdog removes their images from containerd, and the next pull waits here until a source delivers.
@ImageActor
package final class RefusedLayers {
    /// Time in which the pull's repository becomes a source, which may take a download of its documents.
    private static let attemptTime: Duration = .seconds(10)
    private static let retryPause: Duration = .milliseconds(500)
    /// Time in which a waiting pull asks again.
    private static let failureTime: Duration = .seconds(2)

    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let hydrator: Hydrator
    /// The blobs that are being requested again, until a chunk arrives or `attemptTime` is over.
    private var running: Set<BlobKey> = []
    /// The blobs for which that has failed, until a pull is told so or `failureTime` is over.
    private var failed: Set<BlobKey> = []

    package nonisolated init(_ opener: ImageOpener) {
        (dependencies, table, hydrator) = (opener.dependencies, opener.table, opener.hydrator)
    }

    /// The names of all refused layers.
    package func all() async -> [Digest] { await dependencies.fetchQueue.refused().keys.map(\.blob).sorted() }

    /// Whether a container of this image would stand on one of these layers. The chain counts, since containerd may have
    /// unpacked the same layer above others.
    package func image(_ manifest: Digest, diffIDs: [Digest], hasAnyOf layers: Set<Digest>) async -> Bool {
        if table.states[manifest]?.names.contains(where: layers.contains) == true { return true }
        await table.readListings(dependencies)
        return zip(diffIDs, ChainID.all(of: diffIDs)).contains {
            layers.contains($0) && table.states.has(.listed(.chain($1)))
        }
    }

    /// Whether a pull that has just got this image may return.
    package func verdict(on image: Digest) async -> ReusingPull.Verdict {
        await verdict(on: table.states[image]?.names ?? [], dependencies.fetchQueue.refused())
    }

    /// Whether a pull may take over a snapshot, which came with the image `source`.
    package func verdict(onChain chain: Digest, of source: Digest) async -> ReusingPull.Verdict {
        let refused = await dependencies.fetchQueue.refused()
        guard !refused.isEmpty else { return .proceed }
        await table.readListings(dependencies)
        // Each snapshot of a native image shows all of its blobs.
        let all = table.states.hasChains(source) ? [] : table.states[source]?.names ?? []
        return verdict(on: table.states.layer(ofChain: chain).map { [$0] } ?? all, refused)
    }

    private func verdict(on names: [Digest], _ refused: [BlobKey: Int]) -> ReusingPull.Verdict {
        let blobs = refused.keys.filter { names.contains($0.blob) }
        if !failed.isDisjoint(with: blobs) {
            failed.subtract(blobs)
            return .fail
        }
        for blob in blobs where running.insert(blob).inserted { Task { await retry(blob) } }
        return blobs.isEmpty ? .proceed : .wait
    }

    private func retry(_ blob: BlobKey) async {
        let (queue, end) = (dependencies.fetchQueue, ContinuousClock.now + Self.attemptTime)
        while let chunk = await queue.refused()[blob] {
            guard .now < end else {
                running.remove(blob)
                failed.insert(blob)
                // This task is never cancelled.
                try? await Task.sleep(for: Self.failureTime)
                failed.remove(blob)
                return
            }
            let outcome = await queue.fetchForStart([FetchEventQueue.Portion(blob, chunk..<chunk + 1)], isLate: true)
            if outcome.filled == 0 { try? await Task.sleep(for: Self.retryPause) }
        }
        running.remove(blob)
        // Their hydration has paused after the refusal.
        for image in table.states.images(with: blob) { hydrator.hasten(image) }
    }
}
