import ChunkCore
import Fetching
import ImageState
import LayerPulls
import LinuxSystem
import OCISpec
import RegistryClient

/// The files that a node stores before their model has a manifest.
///
/// A bucket's manifest needs a read of every object. Without this, the gate and the peers would be idle during that
/// read, and the link to the bucket afterwards.
@ImageActor
final class EarlyFiles {
    let hold = FilePuller.Hold()
    var downloaded: [FilePuller.Job] = []
    private let opener: ImageOpener
    /// Each keeps some of the files from being removed as leftovers.
    private var protections: [Task<Void, any Error>] = []

    init(_ opener: ImageOpener) { self.opener = opener }

    deinit { for protection in protections { protection.cancel() } }

    func store(_ part: FetchedManifest, of reference: Reference, for requester: Requester?) async throws {
        let manifest = try ResolvedManifest(
            digest: part.descriptor.digest, bytes: part.bytes,
            origins: [ImageOrigin(reference: reference, provenAt: WallClock.seconds)], requester: requester)
        protections.append(
            Task { [locks = opener.locks] in
                try await locks.needing(manifest.layers.map(\.diffID)) {
                    while true { try await Task.sleep(for: .seconds(3600)) }
                }
            })
        _ = try await opener.kinds.models.admit(await opener.resolver.loader.located(manifest), early: self) { _, _ in }
    }
}

extension ImageOpener {
    /// Like `ImageResolver.resolve`, for a caller that will need all files at once.
    package func resolve(toMount text: String, for requester: Requester?) async throws -> (
        manifest: ResolvedManifest, name: String?
    ) {
        let early = EarlyFiles(self)
        // Tasks that the origin starts inherit the closure, and may outlive this call.
        let intake = RegistryClient.FileIntake { [weak early] in
            try await early?.store($0, of: try Reference(text), for: requester)
        }
        let found = try await RegistryClient.$fileIntake.withValue(intake) {
            try await resolver.resolve(text, for: requester)
        }
        kinds.models.report(early.downloaded, of: found.manifest)
        return found
    }
}
