import ChunkModel
import Glibc
import Integrity
import LinuxSystem
import Synchronization

// False layers and their indexers: docs/internals/formats/lazy.md, "Invalid indexes". Each is marked by a file. The mark of a layer
// goes with the layer, and that of an indexer stays until the operator removes it.
extension Store {
    func falseMark(_ layer: Digest) -> String { "\(root)/layers/\(layer.hex)/false" }

    private func distrustMark(_ indexer: String) -> String {
        "\(root)/distrusted/\(SHA256.hash(Array(indexer.utf8)).hex)"
    }

    /// A mark that cannot be looked for counts as set.
    func isSet(_ mark: String) -> Bool {
        unwrittenMarks.withLock { $0.contains(mark) } || access(mark, F_OK) == 0 || errno != ENOENT
    }

    /// Whether an indexer has vouched for a false layer on this node.
    package func distrusts(_ indexer: String) -> Bool { isSet(distrustMark(indexer)) }

    /// Whether a layer on this node is not the archive that its indexer named.
    package func isFalse(_ layer: Digest) -> Bool { isSet(falseMark(layer)) }

    /// Marks an indexer, and its false layer if that is on this node. After an error only this process knows of them.
    package func distrust(_ indexer: String, for layer: Digest) throws(SystemError) {
        let marks = (isVouched(layer) ? [falseMark(layer)] : []) + [distrustMark(indexer)]
        unwrittenMarks.withLock { $0.formUnion(marks) }
        try Directory.create(root + "/distrusted", mode: 0o700)
        for mark in marks {
            try Directory.replaceFile(mark, Array("\(indexer) \(layer)\n".utf8))
            unwrittenMarks.withLock { _ = $0.remove(mark) }
        }
    }

    /// The first false layer among blobs.
    package func falseLayer(among blobs: [Blob]) -> Digest? {
        blobs.first { $0.isVouched && isFalse($0.key.blob) }?.key.blob
    }

    /// Throws if one of the blobs belongs to a false layer.
    package func refuseFalseLayers(among blobs: [Blob]) throws(StoreError) {
        guard let layer = falseLayer(among: blobs) else { return }
        throw StoreError(
            .untrusted,
            "the lazy index of layer \(layer) was invalid: remove the images that `chunkctl images` shows as TAINTED, "
                + "then try again", errno: EACCES)
    }
}
