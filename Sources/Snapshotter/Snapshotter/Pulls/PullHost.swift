package import ChunkCore

/// The node's services for pulls. Thread-safe.
package protocol PullHost: Sendable {
    /// Gets the image that a layer belongs to, unless containerd has to unpack it. Repeating the call is cheap.
    /// - Throws: when the image is one of chunkd's and cannot be mounted now, or when its registry cannot say now
    ///   whether it is one.
    func take(_ layer: LayerTarget) async throws(SnapshotError) -> TakenLayer
    /// Whether chunkd has been away for so long that no container may start on data that it would have to fetch.
    var isAgentAbsent: Bool { get }
    /// Frees the layers that chunkd had downloaded for an image before it was left to containerd.
    func endPull(of manifest: Digest) async

    /// Whether `removeRecord` can reach the containerd with this process ID.
    func canRemoveRecords(of process: Int32) async -> Bool
    /// Has containerd remove its own record of a layer. It is no error if there is none.
    func removeRecord(_ name: String, from caller: ContainerdCaller) async throws(SnapshotError)
}

/// The answer to containerd about a layer.
package enum TakenLayer: Equatable, Sendable {
    /// The layer can be read through this image.
    case mounted(SnapshotRecord.Image)
    /// containerd unpacks the layers of this image.
    case left
    /// chunkd does not answer, or its registry does not allow it to see what the image is.
    case undecided(reason: String)
}
