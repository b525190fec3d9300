internal import SwiftProtobuf

/// Restores the images that containerd has, and that its CRI does not list.
///
/// The CRI fills its list once, as containerd starts, and skips each image for which the snapshotter does not answer. The
/// kubelet would pull these again, and never collect them. The CRI also loads an image when its record is updated, and
/// does not ask the snapshotter then.
package struct UnlistedImages {
    /// No image has this label, so removing it changes only the record's time.
    private static let unusedLabel = "chunkd.dev/reload"

    private let client: ContainerdClient
    /// The process of containerd whose list was compared last.
    private var compared: Int?

    /// Compares the lists after each start of containerd, until it is cancelled. `say` gets lines for the log.
    package static func keepReloading(_ client: ContainerdClient, say: (String) -> Void) async throws {
        var images = UnlistedImages(client: client)
        try await PulledImages.repeating {
            let count = try await images.reload()
            if count > 0 { say("had the CRI reload \(count) image names that it did not list") }
        } onFailure: {
            say("cannot check the CRI's list of images yet: \($0)")
        }
    }

    /// Returns the number of names. It throws while the CRI is still starting.
    private mutating func reload() async throws -> Int {
        let process = try await client.pid()
        guard process != compared else { return 0 }
        let records = try await unlisted()
        for record in records {
            // containerd needs the record's target, although the mask excludes it.
            let update = WireNamespaceUpdate.with {
                $0.subject = record
                $0.updateMask.paths = ["labels.\(Self.unusedLabel)"]
            }
            do {
                let _: Google_Protobuf_Empty = try await client.calls.call(
                    "/containerd.services.images.v1.Images/Update", update)
            } catch let error as RPCError where error.code == .notFound {}
        }
        compared = process
        return records.count
    }

    private func unlisted() async throws -> [WireImages.Image] {
        let records = try await client.images()
        let listed: WireCRIImages
        do {
            listed = try await client.calls.call("/runtime.v1.ImageService/ListImages", Google_Protobuf_Empty())
        } catch let error as RPCError where error.code == .unimplemented {
            // Docker's containerd has no CRI.
            return []
        }
        let names = Set(listed.images.flatMap { [$0.id] + $0.tags + $0.digests })
        let missing = records.filter { !names.contains($0.name) }
        guard !missing.isEmpty else { return [] }
        // The CRI would retry forever an image that has no manifest for this platform.
        let targets = Set(missing.map(\.target.digest))
        let loadable = Set(try await client.storedImages(where: targets.contains).map(\.name))
        return missing.filter { loadable.contains($0.name) }
    }
}
