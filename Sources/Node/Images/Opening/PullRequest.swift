import ChunkCore
import FetchScheduling
import LinuxSystem
import OCISpec
import RegistryClient

/// Who wants an image, how urgently, and which of its layers. A value.
package struct PullRequest: Sendable {
    struct NotLazy: Error, CustomStringConvertible {
        var description: String { "it has no trusted lazy index" }
    }

    package typealias RoomCheck = @Sendable (_ bytes: UInt64) async throws -> Void

    /// The repository that the caller named, with the image's digest.
    let reference: Reference
    /// Nil for the node. Every request to the image's repositories must act for this caller.
    let requester: Requester?

    /// The priority of its full downloads, unless other pulls raise it.
    package var priority: DownloadPriority = .demand
    /// Called before each piece that only preheating needs. It throws to end the download.
    package var checkRoom: RoomCheck?

    /// The layers of an OCI image that are wanted, by diff ID; nil for all.
    var scope: [Digest]?
    /// In a pull for containers, the number of the lowest layers that containerd has already. Otherwise nil.
    var inheritedLayers: Int?
    /// Whether a model's files are needed whole and in order.
    var isStreamed: Bool = false
    /// Whether the indexes of a model's files are looked for, and requested after a download.
    var usesIndexes: Bool = true
    /// Whether it only takes over an image that an earlier process opened.
    var isRestored: Bool = false
    /// Whether a holder makes it. It then fails with `NotLazy` instead of downloading a layer or a file.
    var isRetention: Bool = false
    /// Whether lazy indexes are also looked for in repositories.
    var searchesRepositories: Bool = true
    /// By layer ID, for a request that is repeated: the rights to files that its repository has shown.
    var provenFiles: Monitor<[Digest: FileAccess]>?

    package var isPreheat: Bool { priority == .preheat }
}
