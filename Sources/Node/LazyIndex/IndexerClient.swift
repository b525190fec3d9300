import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient

/// Carries requests to the indexer.
package protocol IndexerConnection: Sendable {
    /// Sends a POST and returns an answer of at most `limit` bytes.
    /// - Parameter isUrgent: a pull waits for it, so it fails within seconds when the indexer is unavailable.
    func post(
        _ target: String, _ body: [UInt8], limit: Int, isUrgent: Bool
    ) async throws -> (status: Int, body: [UInt8])
}

/// A node's side of `IndexProtocol`. `image` is always an `IndexProtocol.imageID`.
package struct IndexerClient: Sendable {
    private static let lookupsAtOnce: Int = 4

    private let connection: any IndexerConnection

    package init(_ connection: any IndexerConnection) { self.connection = connection }

    /// The index of those layers that the indexer has for the image; nil when it has none.
    package func index(of image: Digest, layers: [OCIImage.Layer]) async throws -> LazyIndex? {
        let answer: [UInt8] = try await post(
            IndexProtocol.lookupPath, try OCIJSON.encode(IndexProtocol.Lookup(image: image)), isUrgent: true)
        let wanted: Set<IndexProtocol.Layer> = Set(layers.map { IndexProtocol.Layer($0) })
        var found: [Digest: LazyIndex.Layer] = [:]
        for entry in try OCIJSON.decode([IndexProtocol.IndexedLayer].self, from: answer)
        where wanted.contains(entry.layer) {
            found[entry.layer.diffID] = entry.parts
        }
        return found.isEmpty ? nil : LazyIndex(layers: found)
    }

    /// Downloads a part of a layer's index and verifies it.
    package func part(_ part: Descriptor, of diffID: Digest, in image: Digest, limit: Int) async throws -> [UInt8] {
        guard part.size <= limit else {
            throw LazyIndexError.indexer("a metadata blob has \(part.size) bytes, limit \(limit)")
        }
        var bytes: [UInt8] = []
        while bytes.count < part.size {
            let query: IndexProtocol.PartQuery = IndexProtocol.PartQuery(
                image: image, diffID: diffID, part: part.digest, offset: UInt64(bytes.count))
            let piece: [UInt8] = try await post(IndexProtocol.partPath, try OCIJSON.encode(query), isUrgent: true)
            bytes += piece
            if piece.count < IndexProtocol.pieceSize { break }
        }
        let found: Digest = SHA256.hash(bytes)
        guard found == part.digest else { throw LazyIndexError.indexer("part \(part.digest) hashes to \(found)") }
        return bytes
    }

    /// Offers the layers of an image. Returns a state for each.
    package func offer(
        _ layers: [IndexProtocol.OfferedLayer], of image: Digest, named reference: Reference, isOfLayer: Bool = false
    ) async throws -> [IndexProtocol.LayerState] {
        let offer = IndexProtocol.Offer(
            image: image, reference: "\(reference)", layers: layers, isOfLayer: isOfLayer ? true : nil)
        let answer: [UInt8] = try await post(IndexProtocol.offerPath, try OCIJSON.encode(offer), isUrgent: false)
        let states: [IndexProtocol.LayerState] = try OCIJSON.decode([IndexProtocol.LayerState].self, from: answer)
        guard states.count == layers.count else {
            throw LazyIndexError.indexer("\(states.count) states for \(layers.count) layers")
        }
        return states
    }

    /// Uploads the next bytes of a compressed layer: a multiple of 1 MiB, or all that is left.
    package func upload(_ bytes: [UInt8], of layer: Digest, at offset: UInt64) async throws {
        try await upload(bytes, to: IndexProtocol.uploadPath + layer.hex, at: offset)
    }

    // MARK: - Files of models

    /// Those of the files that the indexer has. `part` downloads their chunk indexes, with the id in place of an image.
    package func files(_ ids: [Digest]) async throws -> [FileIndexProtocol.IndexedFile] {
        let step: Int = FileIndexProtocol.maxLookupFiles
        let lookups: [FileIndexProtocol.Lookup] = stride(from: 0, to: ids.count, by: step).map {
            FileIndexProtocol.Lookup(ids: Array(ids[$0...].prefix(step)))
        }
        let answers: [[FileIndexProtocol.IndexedFile]] = try await lookups.concurrentMap(width: Self.lookupsAtOnce) {
            let answer: (status: Int, body: [UInt8]) = try await connection.post(
                FileIndexProtocol.lookupPath, try OCIJSON.encode($0), limit: FileIndexProtocol.maxLookupAnswer,
                isUrgent: true)
            return try OCIJSON.decode([FileIndexProtocol.IndexedFile].self, from: try Self.body(of: answer))
        }
        return answers.flatMap { $0 }
    }

    package func offer(
        files: [FileIndexProtocol.OfferedFile], of model: Reference
    ) async throws -> FileIndexProtocol.OfferAnswer {
        let offer: FileIndexProtocol.Offer = FileIndexProtocol.Offer(reference: "\(model)", files: files)
        let response: (status: Int, body: [UInt8]) = try await connection.post(
            FileIndexProtocol.offerPath, try OCIJSON.encode(offer), limit: IndexProtocol.pieceSize, isUrgent: false)
        let answer: FileIndexProtocol.OfferAnswer = try OCIJSON.decode(
            FileIndexProtocol.OfferAnswer.self, from: try Self.body(of: response))
        guard answer.states.count == files.count else {
            throw LazyIndexError.indexer("\(answer.states.count) states for \(files.count) files")
        }
        return answer
    }

    /// Uploads the next bytes of a file: a multiple of 1 MiB, or all that is left.
    package func upload(_ bytes: [UInt8], ofFile file: Digest, at offset: UInt64) async throws {
        try await upload(bytes, to: FileIndexProtocol.prefix + file.hex, at: offset)
    }

    // MARK: - Requests

    private func upload(_ bytes: [UInt8], to path: String, at offset: UInt64) async throws {
        for start in stride(from: 0, to: bytes.count, by: IndexProtocol.pieceSize) {
            _ = try await post(
                "\(path)/\(offset + UInt64(start))", Array(bytes[start...].prefix(IndexProtocol.pieceSize)),
                isUrgent: false)
        }
    }

    private func post(_ target: String, _ body: [UInt8], isUrgent: Bool) async throws -> [UInt8] {
        try Self.body(of: try await connection.post(target, body, limit: IndexProtocol.pieceSize, isUrgent: isUrgent))
    }

    private static func body(of answer: (status: Int, body: [UInt8])) throws -> [UInt8] {
        guard answer.status == 200 else {
            let reason: [UInt8] = answer.body.prefix(256).filter { (32..<127).contains($0) }
            throw LazyIndexError.indexer("status \(answer.status) \(String(decoding: reason, as: UTF8.self))")
        }
        return answer.body
    }
}
