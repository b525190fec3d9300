import ChunkCore

/// A layer that is being written to `data` and `headers.zst` in its staged directory. The directory is removed when the
/// draft is released. One user at a time.
protocol StagedDraft: AnyObject, Sendable {
    var layer: Digest { get }
    /// Takes the next bytes. The caller's memory must not change meanwhile.
    func append(_ bytes: UnsafeRawBufferPointer) throws(StoreError)
    /// Verifies all bytes against the layer's name, and returns the index of `data`.
    func finish() throws(StoreError) -> ChunkIndex
    /// Nil unless it is an archive.
    var tree: ArrivingTree? { get }
}

extension StagedDraft {
    var tree: ArrivingTree? { nil }
}
