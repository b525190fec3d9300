import AgentTelemetry
import Catalogue
import ChunkCore
import ControlAPI
import Eviction
import FetchScheduling
import Fetching
import ImageState
import LinuxSystem
import Logging
import OCISpec
import Telemetry

/// A mounted image that cannot be completed. Its programs fail when they read a chunk that is missing.
package struct StrandedImage: Equatable, Sendable {
    package let manifest: Digest
    /// A reference by which it was requested, or else its repository and digest.
    package let name: String
    package let reason: String

    package var summary: String { "\(name) cannot be completed: \(reason)" }
}

/// Finds and reports mounted images that cannot be completed.
@ImageActor
package final class StrandedImages {
    private let dependencies: ImageDependencies
    private let table: ImageTable
    private let space: SpaceManager
    /// Images that have been reported as impossible to complete.
    private var reported: Set<Digest> = []
    /// The first of them, for callers that must not wait.
    package nonisolated let firstReported: Monitor<StrandedImage?> = Monitor(nil)

    nonisolated init(_ dependencies: ImageDependencies, _ table: ImageTable, _ space: SpaceManager) {
        (self.dependencies, self.table, self.space) = (dependencies, table, space)
    }

    /// The mounted images that cannot be completed, by manifest digest.
    package func all() async -> [StrandedImage] {
        // Reads still wait while credentials may be replaced, so such a blob is not lost yet.
        let refused: [BlobKey: Loss] = await dependencies.fetchQueue.refused().mapValues { _ in .refused }
        let lost: [BlobKey: Loss] = await dependencies.fetchQueue.lost().merging(refused) { $1 }
        var found: [StrandedImage] = []
        let suspects: Set<Digest> = table.states.refused.union(space.tooLarge.keys)
            .union(lost.keys.flatMap(table.states.images(with:)))
        for digest in suspects.sorted() {
            guard let state: ImageTable.State = table.states[digest], state.info.mounted,
                let reason: String = reason(digest, state, lost)
            else { continue }
            let known: String? = try? await dependencies.catalogue.image(digest)?.references.first
            let name: String = known ?? state.repository.map { "\($0.name)@\(digest)" } ?? "\(digest)"
            found.append(StrandedImage(manifest: digest, name: name, reason: reason))
        }
        return found
    }

    private func reason(_ digest: Digest, _ state: ImageTable.State, _ lost: [BlobKey: Loss]) -> String? {
        if table.status(of: digest).isRefused { return "its origin or its chunk indexes cannot be loaded" }
        for key in state.keys {
            guard let loss: Loss = lost[key] else { continue }
            return Self.describe(loss, of: key.blob, from: state.repository?.originKind ?? .registry)
        }
        return space.tooLarge[digest].map { "the disk has no room for its remaining \(($0 + (1 << 20) - 1) >> 20) MiB" }
    }

    nonisolated static func describe(_ loss: Loss, of blob: Digest, from origin: OriginKind) -> String {
        let source: String =
            switch origin {
            case .registry: "its registry"
            case .hub: "the Hub"
            case .bucket: "its bucket"
            }
        let data: String = origin == .registry ? "blob \(blob.short)" : "one of its files (blob \(blob.short))"
        switch loss {
        case .refused: return "\(source) no longer has \(data) or denies access, and no peer has it"
        case .damaged: return "\(source) sends corrupt data for \(data), and no peer has it"
        case .unavailable: return "no source has delivered \(data) for ten minutes"
        }
    }

    /// Updates the metric, and reports each image once for as long as it stays stranded.
    func report() async {
        let images: [StrandedImage] = await all()
        dependencies.metrics.strandedImages.set(images.count)
        firstReported.withLock { $0 = images.first }
        for image in images where !reported.contains(image.manifest) {
            dependencies.metrics.events.note(.imageStranded, image.name, image.reason)
            dependencies.logger.error(
                "a mounted image cannot be completed",
                metadata: ["image": "\(image.name)", "manifest": "\(image.manifest)", "reason": "\(image.reason)"])
        }
        reported = Set(images.map(\.manifest))
    }
}
