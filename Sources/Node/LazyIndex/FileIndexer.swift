import AgentTelemetry
import ChunkCore
import Integrity
import OCISpec
import Telemetry

/// The part of `ClusterIndexer` that indexes the files of models. Uploads are hashed as they arrive and never stored,
/// so a file of any size needs no disk space. Every call blocks.
struct FileIndexer: Sendable {
    private typealias Refusal = ClusterIndexer.Refusal

    /// A file that one node has the exclusive right to upload.
    private struct Upload: Sendable {
        let peer: NodeName
        let file: FileIndexProtocol.OfferedFile
        let offer: FileIndexProtocol.Offer
        var hasher: ChainedHasher = ChainedHasher()
        var received: UInt64 = 0
        var lastPiece: ContinuousClock.Instant
    }

    /// Limit of concurrent uploads. They can take hours, so they do not count against those of layers.
    static let maxUploads: Int = 4
    /// Cache bytes that a file needs for each chunk, and for its attestation, record and link.
    private static let cost: (chunk: UInt64, file: UInt64) = (40, 256 << 10)

    private let dependencies: ClusterIndexer.Dependencies
    /// By the file's digest.
    private var uploads: [Digest: Upload] = [:]

    init(_ dependencies: ClusterIndexer.Dependencies) { self.dependencies = dependencies }

    func find(
        _ lookup: FileIndexProtocol.Lookup, in store: inout ClusterIndexStore
    ) throws -> [FileIndexProtocol.IndexedFile] {
        guard lookup.ids.count <= FileIndexProtocol.maxLookupFiles else { throw Refusal(status: 400) }
        let signer = try? dependencies.signer()
        return lookup.ids.compactMap { id in
            guard let found = store.layers(of: id, signedBy: signer).last,
                let attestation = store.attestation(of: found.parts)
            else { return nil }
            return FileIndexProtocol.IndexedFile(
                id: id, parts: found.parts, attestation: String(decoding: attestation, as: UTF8.self))
        }
    }

    // MARK: - Offers

    mutating func consider(
        _ offer: FileIndexProtocol.Offer, of peer: NodeName, _ store: inout ClusterIndexStore
    ) throws -> FileIndexProtocol.OfferAnswer {
        guard (try? Reference(offer.reference))?.digest != nil, offer.files.count <= Limits.maxFilesPerModel,
            offer.files.allSatisfy({ (1...Limits.maxFileSize).contains($0.size) })
        else { throw Refusal(status: 400) }
        let now: ContinuousClock.Instant = dependencies.now()
        uploads = uploads.filter { now - $0.value.lastPiece < ClusterIndexer.uploadTimeout }
        var answer: FileIndexProtocol.OfferAnswer = FileIndexProtocol.OfferAnswer(
            states: try offer.files.map { try state(of: $0, in: offer, &store) }, offset: 0)
        let waiting: [Int] = offer.files.indices.filter { answer.states[$0] == .wait }
        for number in waiting {
            guard let upload = uploads[offer.files[number].digest], upload.peer == peer,
                upload.offer.reference == offer.reference
            else { continue }
            (answer.states[number], answer.offset) = (.upload, upload.received)
            return answer
        }
        if uploads.count < Self.maxUploads,
            let number = waiting.first(where: { uploads[offer.files[$0].digest] == nil })
        {
            // Without a signing key, the upload would be wasted.
            _ = try dependencies.signer()
            let file: FileIndexProtocol.OfferedFile = offer.files[number]
            uploads[file.digest] = Upload(peer: peer, file: file, offer: offer, lastPiece: now)
            answer.states[number] = .upload
        }
        return answer
    }

    /// Links the file if its proof is enough. `wait` means that it has to be uploaded.
    private func state(
        of file: FileIndexProtocol.OfferedFile, in offer: FileIndexProtocol.Offer, _ store: inout ClusterIndexStore
    ) throws -> IndexProtocol.LayerState {
        if store.record(Self.name(of: file))?.secret.proof(for: file.id) == file.proof {
            if Self.isLinked(file, &store) { return .indexed }
            // The index of a single chunk follows from the file's digest, so it proves nothing.
            if file.content.chunkCount > 1 {
                try link(file, of: offer, &store)
                return .indexed
            }
        }
        let size: UInt64 = UInt64(file.content.chunkCount) * Self.cost.chunk + Self.cost.file
        guard size > store.limit else { return .wait }
        fail(offer, "\(LazyIndexError.exceedsCache(size: size, limit: store.limit))")
        return .failed
    }

    private static func name(of file: FileIndexProtocol.OfferedFile) -> Digest {
        SHA256.hash(Array("file \(file.digest) \(file.size)".utf8))
    }

    private static func isLinked(_ file: FileIndexProtocol.OfferedFile, _ store: inout ClusterIndexStore) -> Bool {
        store.layers(of: file.id).last?.layer == IndexProtocol.Layer(file: file.content)
    }

    private func link(
        _ file: FileIndexProtocol.OfferedFile, of offer: FileIndexProtocol.Offer, _ store: inout ClusterIndexStore
    ) throws {
        try store.link(IndexProtocol.Layer(file: file.content), record: Self.name(of: file), to: file.id)
        // Files are linked in order, so the last one usually decides.
        guard offer.files.reversed().allSatisfy({ Self.isLinked($0, &store) }) else { return }
        dependencies.metrics.indexes["made"].increment()
        dependencies.report(.madeFiles(model: offer.reference))
    }

    private func fail(_ offer: FileIndexProtocol.Offer, _ reason: String) {
        dependencies.metrics.indexes["failed"].increment()
        dependencies.report(.failed(image: offer.reference, error: reason))
    }

    // MARK: - Uploads

    mutating func receive(
        _ piece: [UInt8], of file: Digest, at offset: UInt64, from peer: NodeName, _ store: inout ClusterIndexStore
    ) throws {
        guard let size = uploads[file]?.file.size, uploads[file]?.peer == peer, uploads[file]?.received == offset else {
            throw Refusal(status: 409)
        }
        // Short pieces would let a node hold on to a file without uploading it. The upload is taken out of the table so
        // that the hasher's states are not copied.
        guard UInt64(piece.count) == min(UInt64(IndexProtocol.pieceSize), size - offset),
            var upload = uploads.removeValue(forKey: file)
        else { throw Refusal(status: 400) }
        piece.withUnsafeBytes { upload.hasher.update($0) }
        dependencies.metrics.indexerReceivedBytes.increment(by: UInt64(piece.count))
        (upload.received, upload.lastPiece) = (offset + UInt64(piece.count), dependencies.now())
        guard upload.received == size else {
            uploads[file] = upload
            return
        }
        do { try finish(upload, &store) } catch {
            fail(upload.offer, "upload of \(peer): \(error)")
            throw error is FileMismatch ? Refusal(status: 400) : error
        }
    }

    private func finish(_ upload: Upload, _ store: inout ClusterIndexStore) throws {
        let content: FileContent = upload.file.content
        let index: [UInt8] = try upload.hasher.index(of: content).chainedFile()
        try store.add(
            LayerParts(file: content, index: index), LayerSecret(ofFileIndex: index), of: content.layerID,
            as: Self.name(of: upload.file), signer: try dependencies.signer())
        try link(upload.file, of: upload.offer, &store)
    }
}
