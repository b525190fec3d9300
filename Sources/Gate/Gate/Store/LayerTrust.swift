import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import Synchronization

/// Which layers only an indexer has attested, and which of them were false. `layers/ARCHIVE/voucher` names the
/// indexer until the layer is proven. Thread-safe.
///
/// Invalid layers and their indexers: docs/internals/access.md, "Invalid indexes". Each is marked by a file. The mark
/// of a layer goes with the layer, and that of an indexer stays until the operator removes it.
final class LayerTrust: Sendable {
    /// Limit of bytes of the file of authorities.
    static let maxAuthorities = 1 << 20

    private let directory: StoreDirectory
    /// File with the authorities whose indexers may attest layers, and with the keys that are distrusted.
    let authorities: String
    /// Paths of marks of distrust that the disk has not taken.
    private let unwrittenMarks = Mutex<Set<String>>([])

    init(_ directory: StoreDirectory, authorities: String = "") {
        (self.directory, self.authorities) = (directory, authorities)
    }

    private func attestationPath(_ layer: Digest) -> String { directory.layer(layer).path + "/voucher" }

    /// Whether only an indexer's word stands for a layer. True also when that cannot be found out.
    func isAttested(_ layer: Digest) -> Bool { isSet(attestationPath(layer)) }

    /// Whether a blob is the data of such a layer. Any image may name the archive's digest with another chunk index, and
    /// that blob says nothing about the indexer. If the layer's record cannot be read, the blob may be the layer's.
    func isAttested(blob key: ResidencyMap.Key) -> Bool {
        guard isAttested(key.blob) else { return false }
        let index: Digest? = tolerating("cannot read a stored layer", expecting: [ENOENT]) {
            try directory.layer(key.blob).indexDigest()
        }
        return (index ?? key.index) == key.index
    }

    /// The indexer that attests a layer; nil when the layer is proven.
    func indexer(of layer: Digest) -> String? {
        let bytes = tolerating("cannot read a layer's attestation", mayBeMissing: true) {
            try StoreFiles.read(attestationPath(layer), limit: 4096)
        }
        return bytes.map { String(decoding: $0, as: UTF8.self) }
    }

    /// Notes that a layer needs no indexer's word any more.
    func noteProven(_ layer: Digest) { unlink(attestationPath(layer)) }

    /// Notes that a layer's directory was replaced, together with its mark.
    func noteReplaced(_ layer: Digest) { unwrittenMarks.withLock { _ = $0.remove(invalidMark(layer)) } }

    private func invalidMark(_ layer: Digest) -> String { directory.layer(layer).path + "/false" }

    private func distrustMark(_ indexer: String) -> String {
        "\(directory.root)/distrusted/\(SHA256.hash(Array(indexer.utf8)).hex)"
    }

    /// A mark that cannot be looked for counts as set.
    private func isSet(_ mark: String) -> Bool {
        unwrittenMarks.withLock { $0.contains(mark) } || access(mark, F_OK) == 0 || errno != ENOENT
    }

    /// Whether an indexer has attested an invalid layer on this node.
    func distrusts(_ indexer: String) -> Bool { isSet(distrustMark(indexer)) }

    /// Whether a layer on this node is not the archive that its indexer named.
    func isInvalid(_ layer: Digest) -> Bool { isSet(invalidMark(layer)) }

    /// Marks an indexer, and its invalid layer if that is on this node. After an error only this process knows of them.
    func distrust(_ indexer: String, for layer: Digest) throws(SystemError) {
        let marks = (isAttested(layer) ? [invalidMark(layer)] : []) + [distrustMark(indexer)]
        unwrittenMarks.withLock { $0.formUnion(marks) }
        try Directory.create(directory.root + "/distrusted", mode: 0o700)
        for mark in marks {
            try Directory.replaceFile(mark, Array("\(indexer) \(layer)\n".utf8))
            unwrittenMarks.withLock { _ = $0.remove(mark) }
        }
    }

    /// The layers that must not be used: false ones, and those that rest on a distrusted key until they are proven.
    func refused(among layers: [Digest]) -> [Digest] {
        guard !layers.isEmpty else { return [] }
        let distrusted = distrustedKeys()
        return layers.filter { layer in
            isInvalid(layer) || distrusted.keys != [] && isAttested(layer) && distrusted.excludes(key(of: layer))
        }
    }

    private func distrustedKeys() -> DistrustedKeys {
        do throws(SystemError) {
            let file = try File(path: authorities, flags: O_RDONLY | O_NONBLOCK)
            return DistrustedKeys(pem: try file.contents(limit: Self.maxAuthorities))
        } catch {
            if error.errno == ENOENT { return DistrustedKeys(pem: []) }
            ToleratedErrors.note("cannot read the distrusted keys", error)
            return .unknown
        }
    }

    /// The key that signed a layer's attestation. Earlier releases did not record it.
    private func key(of layer: Digest) -> Digest? {
        let bytes = tolerating("cannot read a layer's attestation", mayBeMissing: true) {
            try StoreFiles.read(directory.layer(layer).path + "/key", limit: 64)
        }
        return bytes.flatMap { Digest(hex: String(decoding: $0, as: UTF8.self)) }
    }

    /// The first layer among blobs that is false, or has to be taken for false.
    func invalidLayer(among blobs: [Blob]) -> Digest? {
        refused(among: blobs.filter(\.isAttested).map(\.key.blob)).first
    }

    /// Throws if one of the blobs belongs to such a layer.
    func refuseInvalidLayers(among blobs: [Blob]) throws(StoreError) {
        guard let layer = invalidLayer(among: blobs) else { return }
        let reason = isInvalid(layer) ? "was invalid" : "may be signed with a key that \(authorities) distrusts"
        throw StoreError(
            .untrusted,
            "the lazy index of layer \(layer) \(reason): remove the images that `chunkctl images` shows as TAINTED, "
                + "then try again", errno: EACCES)
    }
}
