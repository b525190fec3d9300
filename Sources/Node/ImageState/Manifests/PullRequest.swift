import ChunkCore
import FetchScheduling
import LinuxSystem
import OCISpec
import RegistryClient

/// Who wants an image, how urgently, and which of its layers. A value.
package struct PullRequest: Sendable {
    package struct NotLazy: Error, CustomStringConvertible {

        package init() {}
        package var description: String { "it has no trusted lazy index" }
    }

    package typealias RoomCheck = @Sendable (_ bytes: UInt64) async throws -> Void

    /// The repository that the caller named, with the image's digest.
    package let reference: Reference
    /// Nil for the node. Every request to the image's repositories must act for this caller.
    package let requester: Requester?

    /// The priority of its full downloads, unless other pulls raise it.
    package var priority: DownloadPriority = .demand
    /// Called before each piece that only preheating needs. It throws to end the download.
    package var checkRoom: RoomCheck?

    /// The layers of an OCI image that are wanted, by diff ID; nil for all.
    package var scope: [Digest]?
    /// In a pull for containers, the number of the lowest layers that containerd has already. Otherwise nil.
    package var inheritedLayers: Int?
    /// Whether containerd asks for the image.
    package var isFromContainerd: Bool = false
    /// Whether a model's files are needed whole and in order.
    package var isStreamed: Bool = false
    /// Whether the indexes of a model's files are looked for, and requested after a download.
    package var usesIndexes: Bool = true
    /// Whether a trace will be replayed, so that it is worth requesting beside the index.
    package var replaysTrace: Bool = false
    /// Whether it only restores an image that an earlier process opened.
    package var isRestored: Bool = false
    /// Whether lazy indexes are also looked for in repositories.
    package var searchesRepositories: Bool = true
    /// The origin's error, if this is only the reference's last known image.
    package var outage: String?
    /// By layer ID, for a request that is repeated: the rights to files that its repository has shown.
    package var provenFiles: Monitor<[Digest: FileAccess]>?

    package var isPreheat: Bool { priority == .preheat }
    /// Whether a pod has chosen the repository, here or on the node that offers the image to this holder. Otherwise the
    /// administrator has.
    package var isForTenant: Bool { isFromContainerd || requester?.isExclusive == true || requester?.isNode == true }
}

/// Receives the compressed bytes that were downloaded, and those of all missing layers.
package typealias PullProgress = @Sendable (_ done: UInt64, _ total: UInt64) -> Void
