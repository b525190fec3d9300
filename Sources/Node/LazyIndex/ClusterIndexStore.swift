import ChunkCore
import ImageFormat
import Integrity
import LinuxSystem
import OCISpec
import RegistryClient

/// The indexes of layers, and the images that have proven to contain them. Every call blocks on the disk.
///
/// The cache has three kinds of files: a part of an index, a record for each layer, and a list of links for each image.
/// Each can be evicted by itself; a layer that lacks one counts as not indexed.
struct ClusterIndexStore: Sendable {
    struct Record: Codable, Sendable {
        var parts: LazyIndex.Layer
        let secret: LayerSecret
        /// The SHA-256 of the attestation's certificate. Earlier releases did not record it.
        var certificate: Digest?
    }

    private struct Link: Codable, Equatable {
        let record: Digest
        let layer: IndexProtocol.Layer
    }

    /// Limit of links of an image; the oldest are dropped. An image has up to 127 layers.
    private static let maxLinks: Int = 256
    /// Limit of a record, and of a list of links, which have less than 400 bytes each.
    private static let maxFileSize: Int = 128 << 10

    private var cache: IndexCache
    /// A pull needs its image's links for every part of every layer.
    private var lastLinks: (file: [UInt8], links: [Link]) = ([], [])

    init(_ cache: IndexCache) { self.cache = cache }

    var size: UInt64 { cache.size }
    var limit: UInt64 { cache.limit }

    /// The name of a layer's record. Each registry has its own, since a registry can claim to have any layer.
    static func name(of layer: IndexProtocol.Layer, registry: String) -> Digest {
        let text: String = "layer \(registry) \(layer.digest) \(layer.size) \(layer.compression) \(layer.diffID)"
        return SHA256.hash(Array(text.utf8))
    }

    /// Nil unless the record and all parts are in the cache.
    mutating func record(_ name: Digest) -> Record? {
        guard let file = cache.contents(of: name, limit: Self.maxFileSize),
            let record = try? OCIJSON.decode(Record.self, from: file),
            record.parts.parts.allSatisfy({ cache.use($0.digest) })
        else { return nil }
        return record
    }

    /// Signs the index of a layer and stores it.
    mutating func add(
        _ parts: LayerParts, _ secret: LayerSecret, of diffID: Digest, as name: Digest, signer: IndexMaker.Signer
    ) throws {
        let attestation: [UInt8] = try signer.sign(parts, of: diffID).encoded()
        // Four parts, the record and the image's links must fit together.
        let size: UInt64 = [attestation, parts.headers, parts.chunks ?? [], parts.checkpoints ?? []]
            .reduce(6 * IndexCache.overhead + UInt64(Self.maxFileSize)) { $0 + UInt64($1.count) }
        guard size <= cache.limit else { throw LazyIndexError.exceedsCache(size: size, limit: cache.limit) }
        let stored: LazyIndex.Layer = LazyIndex.Layer(
            attestation: try write(attestation, LayerAttestation.mediaType),
            headers: try write(parts.headers, LazyIndex.headersType),
            chunks: try parts.chunks.map { try write($0, MediaTypes.chunkIndex) },
            checkpoints: try parts.checkpoints.map { try write($0, GzipCheckpoints.mediaType) })
        let record = Record(parts: stored, secret: secret, certificate: SHA256.hash(signer.certificate))
        try cache.write(try OCIJSON.encode(record), as: name)
    }

    /// Signs a record again that has another certificate, whose CA or key nodes may no longer trust. The statement comes
    /// from the old attestation, so that damage on the disk is not signed. Nil if that attestation is damaged.
    private mutating func renewed(_ old: Record, as name: Digest, signer: IndexMaker.Signer) throws -> Record? {
        let certificate = SHA256.hash(signer.certificate)
        guard old.certificate != certificate else { return old }
        guard let attestation = attestation(of: old.parts).flatMap({ LayerAttestation(decoding: $0) }) else {
            return nil
        }
        guard let signed = attestation.signed(by: signer.certificate, key: signer.key) else {
            throw LazyIndexError.cannotSign
        }
        var record = old
        (record.parts.attestation, record.certificate) = (
            try write(signed.encoded(), LayerAttestation.mediaType), certificate
        )
        try cache.write(try OCIJSON.encode(record), as: name)
        return record
    }

    /// Lets everyone who has the image's manifest read a layer's index.
    mutating func link(_ layer: IndexProtocol.Layer, record: Digest, to image: Digest) throws {
        let links: [Link] = links(of: image).filter { $0.layer != layer } + [Link(record: record, layer: layer)]
        try cache.write(try OCIJSON.encode(Array(links.suffix(Self.maxLinks))), as: Self.name(ofImage: image))
    }

    /// - Parameter signer: signs those that have another certificate. If that fails, they are left out.
    mutating func layers(of image: Digest, signedBy signer: IndexMaker.Signer? = nil) -> [IndexProtocol.IndexedLayer] {
        links(of: image).compactMap { link -> IndexProtocol.IndexedLayer? in
            var found = record(link.record)
            if let old = found, let signer {
                found = tolerating("cannot renew an attestation") { try renewed(old, as: link.record, signer: signer) }
            }
            return found.map { IndexProtocol.IndexedLayer(layer: link.layer, parts: $0.parts) }
        }
    }

    /// Nil if it is missing or damaged.
    mutating func attestation(of layer: LazyIndex.Layer) -> [UInt8]? {
        cache.piece(of: layer.attestation.digest, at: 0, count: LayerAttestation.maxBytes)
    }

    /// Nil unless the part belongs to a layer that is linked to the image.
    mutating func piece(_ query: IndexProtocol.PartQuery) -> [UInt8]? {
        for link in links(of: query.image) where link.layer.diffID == query.diffID {
            guard record(link.record)?.parts.parts.contains(where: { $0.digest == query.part }) == true else {
                continue
            }
            return cache.piece(of: query.part, at: query.offset, count: IndexProtocol.pieceSize)
        }
        return nil
    }

    /// Signs and stores the digest of an object in a bucket.
    mutating func add(statement: LayerAttestation, signer: IndexMaker.Signer) throws -> LayerAttestation {
        guard let signed: LayerAttestation = statement.signed(by: signer.certificate, key: signer.key) else {
            throw LazyIndexError.cannotSign
        }
        try cache.write(signed.encoded(), as: Self.name(ofObject: statement.diffID))
        return signed
    }

    /// Nil if there is none. One with another certificate is signed again, unless it is damaged.
    mutating func statement(about object: Digest, signer: IndexMaker.Signer) throws -> LayerAttestation? {
        guard let bytes = cache.contents(of: Self.name(ofObject: object), limit: LayerAttestation.maxBytes),
            let stored = LayerAttestation(decoding: bytes), stored.diffID == object
        else { return nil }
        if stored.certificate == signer.certificate { return stored }
        return stored.claimedSigner == nil ? nil : try add(statement: stored, signer: signer)
    }

    private static func name(ofObject object: Digest) -> Digest { SHA256.hash(Array("object \(object)".utf8)) }

    private static func name(ofImage image: Digest) -> Digest { SHA256.hash(Array("image \(image)".utf8)) }

    private mutating func links(of image: Digest) -> [Link] {
        let file = cache.contents(of: Self.name(ofImage: image), limit: Self.maxFileSize) ?? []
        if file != lastLinks.file { lastLinks = (file, (try? OCIJSON.decode([Link].self, from: file)) ?? []) }
        return lastLinks.links
    }

    private mutating func write(_ part: [UInt8], _ mediaType: String) throws -> Descriptor {
        let digest: Digest = SHA256.hash(part)
        try cache.write(part, as: digest)
        return Descriptor(mediaType: mediaType, digest: digest, size: UInt64(part.count))
    }
}
