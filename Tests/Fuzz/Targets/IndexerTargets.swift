import AgentTelemetry
import ChunkCore
import Concurrency
import FoundationEssentials
import Integrity
import OCISpec
import RegistryClient

@testable import LazyIndex
@testable import PKI

let indexerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "indexer-request", awaiting: fuzzIndexerRequests),
    FuzzTarget(name: "indexer-response", awaiting: fuzzIndexerResponse),
]

// MARK: - Requests

/// With one thread, a request is answered after the layers before it have been indexed.
private let queue: WorkQueue = required("a thread") { try WorkQueue("indexer", threads: 1) }
private let metrics: AgentMetrics = AgentMetrics()
private let signer: IndexMaker.Signer = required("a signer") {
    let pair = try KeyPair()
    let certificate = try FuzzAuthority.authority.issue(
        .signing, uri: CertificateKind.indexer.uri(of: IssuedNames.signer, in: FuzzAuthority.domain),
        to: pair.publicKey, now: FuzzAuthority.now, seconds: 86_400)
    return try IndexMaker.Signer(certificate: Array(certificate.utf8), key: Array(pair.pem.utf8))
}

/// Requests to a new indexer, separated by the byte 255. Each is a line `NODE TARGET` and a body.
@Sendable private func fuzzIndexerRequests(_ bytes: [UInt8]) async {
    let directory = FileManager.default.temporaryDirectory.path + "/chunkd-fuzz-\(UUID())"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let indexer = required("an indexer") {
        try ClusterIndexer(
            directory: directory, cacheBytes: 4 << 20,
            capacity: IndexerCapacity(cores: 1, memory: 1 << 30, cacheBytes: 4 << 20),
            .init(signer: { signer }, disk: queue, work: queue, metrics: metrics, report: { _ in }))
    }
    var history = IndexerHistory()
    for request in bytes.split(separator: 255).prefix(8) {
        let line = request.prefix { $0 != 10 }
        let words = line.split(separator: 32).map { String(decoding: $0, as: UTF8.self) }
        guard words.count == 2, let node = NodeName(words[0]) else { continue }
        let body = Array(request.dropFirst(line.count + 1))
        let (status, answer) = await indexer.respond(to: node, target: words[1], body: body)
        // An offered layer may be larger than the disk.
        let isFull = status == 503 && words[1] == IndexProtocol.offerPath
        require(
            [200, 400, 404, 409].contains(status) || isFull, "\(status) \(String(decoding: answer, as: UTF8.self))")
        if status == 200 { history.check(answer, to: body, at: words[1], of: node) }
    }
    await queue.run {}
}

/// Checks each successful answer against the requests before it.
private struct IndexerHistory {
    /// The contents that each node was asked to upload.
    private var grants: [NodeName: Set<Digest>] = [:]
    /// The digests of what was uploaded. An input is shorter than a piece, so each upload is one request.
    private var uploaded: Set<Digest> = []
    /// The images and files that were offered.
    private var offered: Set<Digest> = []

    mutating func check(_ answer: [UInt8], to request: [UInt8], at target: String, of node: NodeName) {
        switch target {
        case IndexProtocol.lookupPath:
            let image = decoded(IndexProtocol.Lookup.self, request).image
            for entry in decoded([IndexProtocol.IndexedLayer].self, answer) {
                require(offered.contains(image) && uploaded.contains(entry.layer.digest), "an index without an upload")
            }
        case IndexProtocol.partPath:
            require(offered.contains(decoded(IndexProtocol.PartQuery.self, request).image), "a part of another image")
        case FileIndexProtocol.lookupPath:
            let ids = offered.intersection(decoded(FileIndexProtocol.Lookup.self, request).ids)
            for file in decoded([FileIndexProtocol.IndexedFile].self, answer) {
                require(ids.contains(file.id), "the index of another file")
                require(LayerAttestation(decoding: Array(file.attestation.utf8)) != nil, "a malformed voucher")
            }
        case IndexProtocol.offerPath:
            let offer = decoded(IndexProtocol.Offer.self, request)
            offered.insert(offer.image)
            check(decoded([IndexProtocol.LayerState].self, answer), for: offer.layers.map(\.layer.digest), of: node)
        case FileIndexProtocol.offerPath:
            let files = decoded(FileIndexProtocol.Offer.self, request).files
            offered.formUnion(files.map(\.id))
            check(decoded(FileIndexProtocol.OfferAnswer.self, answer).states, for: files.map(\.digest), of: node)
        default:
            let digest = target.split(separator: "/").dropLast().last.flatMap { Digest(hex: $0) }
            require(digest.flatMap { grants[node]?.contains($0) } == true, "an upload that nobody asked for")
            uploaded.insert(SHA256.hash(request))
        }
    }

    private mutating func check(_ states: [IndexProtocol.LayerState], for contents: [Digest], of node: NodeName) {
        require(states.count == contents.count, "\(states.count) states for \(contents.count) offers")
        require(states.count { $0 == .upload } <= 1, "several uploads for one offer")
        for (state, content) in zip(states, contents) {
            if state == .upload { grants[node, default: []].insert(content) }
            require(state != .indexed || uploaded.contains(content), "indexed without an upload")
        }
    }

    private func decoded<Value: Codable>(_ type: Value.Type, _ bytes: [UInt8]) -> Value {
        required("\(type)") { roundTripped(type, bytes) }
    }
}

// MARK: - Responses

/// Returns the same response to every request.
private struct CannedIndexer: IndexerConnection {
    let response: [UInt8]

    func post(_ target: String, _ body: [UInt8], limit: Int, isUrgent: Bool) -> (status: Int, body: [UInt8]) {
        (200, Array(response.prefix(limit)))
    }
}

/// A response, as the answer to each call of a node.
@Sendable private func fuzzIndexerResponse(_ bytes: [UInt8]) async {
    let client = IndexerClient(CannedIndexer(response: bytes))
    let digest = required("a digest") { Digest(hex: String(repeating: "1", count: 64)) }
    let reference = required("a reference") { try Reference("r.example/a@\(digest)") }
    let descriptor = Descriptor(mediaType: "", digest: digest, size: 100)
    let layer = OCIImage.Layer(descriptor: descriptor, compression: .none, diffID: digest)
    let part = try? await client.part(descriptor, of: digest, in: digest, limit: 100)
    require(part == nil, "a part with another digest")
    if let index = try? await client.index(of: digest, layers: [layer]) {
        require(Array(index.layers.keys) == [digest], "the index of another layer")
        _ = roundTripped([IndexProtocol.IndexedLayer].self, bytes)
    }
    if let states = try? await client.offer([.init(layer, proof: nil, canUpload: true)], of: digest, named: reference) {
        require(states.count == 1, "\(states.count) states for one layer")
    }
    let file = FileIndexProtocol.OfferedFile(FileContent(digest: digest, size: 100), key: nil, index: [])
    if let answer = try? await client.offer(files: [file], of: reference) {
        require(answer.states.count == 1, "\(answer.states.count) states for one file")
    }
    for file in (try? await client.files([digest])) ?? [] {
        require(file.parts.size >= file.parts.attestation.size, "the sizes of the parts overflow")
        _ = LayerAttestation(decoding: Array(file.attestation.utf8))
    }
    _ = roundTripped([FileIndexProtocol.IndexedFile].self, bytes)
}

/// Decodes a message, which must survive writing and reading.
private func roundTripped<Value: Codable>(_ type: Value.Type, _ bytes: [UInt8]) -> Value? {
    guard let message = try? OCIJSON.decode(type, from: bytes) else { return nil }
    let written = required("writing a message") { try OCIJSON.encode(message) }
    let again = required("reading it again") { try OCIJSON.encode(try OCIJSON.decode(type, from: written)) }
    require(again == written, "writing and reading changes a message")
    return message
}
