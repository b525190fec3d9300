import ChunkCore
import Synchronization

/// Which images name which blobs and layers, so that a removal need not read the other images. Thread-safe.
final class ImageReferences: Sendable {
    /// What one image names.
    struct Parts {
        /// By the names of their directories.
        var blobs: [String] = []
        var layers: [Digest] = []
        /// The chain ID, if the image is the file system of one layer.
        var chain: Digest?
    }

    struct Table {
        private(set) var parts: [Digest: Parts] = [:]
        /// The images whose records cannot be read. They may name anything.
        fileprivate(set) var unreadable: [Digest: StoreError] = [:]
        private(set) var byBlob: [String: Set<Digest>] = [:]
        private(set) var byLayer: [Digest: Set<Digest>] = [:]
        private var layerCount: Int = 0

        /// The number of images, without the file systems of single layers.
        var count: Int { parts.count - layerCount + unreadable.count }

        fileprivate mutating func add(_ image: Digest, _ new: Parts) {
            remove(image)
            parts[image] = new
            if new.chain != nil { layerCount += 1 }
            for blob in new.blobs { byBlob[blob, default: []].insert(image) }
            for layer in new.layers { byLayer[layer, default: []].insert(image) }
        }

        fileprivate mutating func remove(_ image: Digest) {
            unreadable[image] = nil
            guard let old: Parts = parts.removeValue(forKey: image) else { return }
            if old.chain != nil { layerCount -= 1 }
            for blob in old.blobs { byBlob.remove(image, at: blob) }
            for layer in old.layers { byLayer.remove(image, at: layer) }
        }
    }

    private let records: ImageRecords
    /// Nil until it is first needed.
    private let table: Mutex<Table?> = Mutex(nil)

    init(_ records: ImageRecords) { self.records = records }

    func read<Value: Sendable>(_ body: (Table) -> Value) throws(StoreError) -> Value {
        try table.withLock { table throws(StoreError) in
            if let table { return body(table) }
            var loaded = Table()
            for image in try records.directory.imageDigests() { read(image, into: &loaded) }
            table = loaded
            return body(loaded)
        }
    }

    /// Makes the next query read all images again.
    func invalidate() { table.withLock { $0 = nil } }

    func noteAdded(_ image: Digest) {
        table.withLock { table in
            guard var known: Table = table.take() else { return }
            read(image, into: &known)
            table = known
        }
    }

    func noteRemoved(_ image: Digest) { table.withLock { $0?.remove(image) } }

    private func read(_ image: Digest, into table: inout Table) {
        do throws(StoreError) {
            let oci: OCIImageRecord? = try records.ociRecord(of: image)
            let digests: ManifestDigests =
                if let oci { oci.digests } else { try records.manifestDigests(of: image) }
            table.add(
                image,
                Parts(
                    blobs: digests.blobs.map(StoreDirectory.name), layers: oci?.layers.map(\.diffID) ?? [],
                    chain: oci?.snapshotChain))
        } catch { table.unreadable[image] = error }
    }
}

extension Dictionary {
    /// Removes a member of a set, and the set if it becomes empty.
    mutating func remove<Member>(_ member: Member, at key: Key) where Value == Set<Member> {
        self[key]?.remove(member)
        if self[key]?.isEmpty == true { self[key] = nil }
    }
}
