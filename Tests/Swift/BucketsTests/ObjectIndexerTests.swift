import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient
import Testing

@testable import Buckets
@testable import HTTPTransfer

struct ObjectIndexerTests {
    private let allowed = ["https://store.test"].compactMap { BucketEndpoint($0) }

    private func object(at endpoint: String = "https://store.test", key: String = "a b", modified: String = "Monday")
        -> BucketObject
    {
        let head = ResponseHead(status: 200, headers: [("ETag", "\"e\""), ("Last-Modified", modified)])
        return BucketObject(
            endpoint: endpoint, region: "r", bucket: "bucket", key: key, size: 9, version: ObjectVersion(head))
    }

    private func call(_ object: BucketObject, _ signature: [String: String] = [:]) throws -> OriginCall {
        try ObjectProtocol.Order(object: object, signature: signature, checksum: nil).call(allowed: allowed)
    }

    @Test func anOrderReadsOnlyTheContentOfOneObjectAtAnAllowedStore() throws {
        #expect(
            "\(try call(object(), ["X-Amz-Signature": "1&acl"]).url)"
                == "https://store.test/bucket/a%20b?X-Amz-Signature=1%26acl")
        for other in [
            object(at: "https://other.test"), object(at: "https://*.store.test"), object(key: ""), object(key: "../x"),
        ] {
            #expect(throws: RegistryError.self) { try call(other) }
        }
        for name in ["acl", "partNumber", "versionId"] {
            #expect(throws: RegistryError.self) { try call(object(), [name: "1"]) }
        }
    }

    @Test func aRepeatedETagIsAnotherVersion() throws {
        #expect(object().id != object(modified: "Tuesday").id)
        let check = try call(object()).check
        #expect(check(ResponseHead(status: 206, headers: [("ETag", "e"), ("Last-Modified", "Monday")])) == nil)
        #expect(
            check(ResponseHead(status: 206, headers: [("ETag", "e"), ("Last-Modified", "Tuesday")]))?.fault == .changed)
    }

    private func withIndexer(
        _ body: (_ ask: (String, ObjectProtocol.Query) async throws -> ObjectProtocol.Answer) async throws -> Void
    ) async throws {
        let client = RegistryClient(configuration: RegistryConfiguration())
        let dependencies = ObjectIndexer.Dependencies(
            work: try WorkQueue("test", threads: 1), find: { $0.map { _ in nil } }, store: { _ in }, report: { _, _ in }
        )
        let indexer = ObjectIndexer(allowed: allowed, client: client, dependencies)
        try await body { node, query in
            let answer = await indexer.respond(to: try #require(NodeName(node)), body: try OCIJSON.encode(query))
            return try OCIJSON.decode(ObjectProtocol.Answer.self, from: try #require(answer))
        }
        await client.shutDown()
    }

    private func query(offers: Bool = false) -> ObjectProtocol.Query {
        ObjectProtocol.Query(listing: SHA256.hash([]), offersDownload: offers, objects: [object().id])
    }

    @Test func oneNodeAtATimeDownloadsANewModelItself() async throws {
        try await withIndexer { ask async throws in
            #expect(try await ask("first", query(offers: true)).downloader == .you)
            #expect(try await ask("second", query(offers: true)).downloader == .other)
            #expect(try await ask("first", query(offers: false)).downloader == .none)
            #expect(try await ask("second", query(offers: true)).downloader == .you)
        }
    }

    @Test func waitingNodesLearnWhatTheDownloaderCanSend() async throws {
        try await withIndexer { ask async throws in
            _ = try await ask("first", .init(listing: query().listing, isDownloading: true, shared: [object().id]))
            #expect(try await ask("second", query()).shared == [object().id])
        }
    }

    @Test func oneNodeSendsTheOrdersUntilOneFails() async throws {
        try await withIndexer { ask async throws in
            #expect(try await ask("first", query()).objects == [.init()])
            #expect(try await ask("second", query()).objects == [.init(done: 0)])
            var invalid = query()
            invalid.orders = [.init(object: object(), signature: ["acl": ""], checksum: nil)]
            #expect(try await ask("first", invalid).objects.first?.failure != nil)
            #expect(try await ask("second", query()).objects == [.init()])
        }
    }

    /// Any member may be at the indexer's address.
    @Test func aDigestWithoutATrustedSignatureIsRefused() throws {
        let id = object().id
        let text = String(decoding: ObjectProtocol.statement(of: id, digest: SHA256.hash([1])).encoded(), as: UTF8.self)
        #expect(throws: IndexerInquiry.Failure.self) {
            try IndexerInquiry.digest(of: id, in: text, AttestationAuthorities(pem: []))
        }
    }
}
