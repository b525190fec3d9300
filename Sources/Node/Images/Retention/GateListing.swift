import ChunkCore
import Fetching
import ImageState

/// The gate's list of images, which is requested again only if it may have changed. Listing loads every image.
@ImageActor
final class GateListing {
    private struct Version: Equatable {
        let connection: UInt64?
        let images: UInt64
        let residentBytes: UInt64?
    }

    /// Limit of a list's age. Nothing reports that a user has unmounted an image.
    private static let lifetime: Duration = .seconds(60)

    private let opener: ImageOpener
    private var last: (images: [GateProtocol.ImageInfo], version: Version, at: ContinuousClock.Instant)?

    nonisolated init(_ opener: ImageOpener) { self.opener = opener }

    func images() async throws -> [GateProtocol.ImageInfo] {
        let gate: GateClient = opener.dependencies.gate
        let version = Version(
            connection: gate.current?.number, images: opener.table.states.generation,
            residentBytes: try await gate.counters()[.residentBytes])
        if let last, last.version == version, .now < last.at + Self.lifetime { return last.images }
        let images: [GateProtocol.ImageInfo] = try await gate.list()
        last = (images, version, .now)
        return images
    }
}
