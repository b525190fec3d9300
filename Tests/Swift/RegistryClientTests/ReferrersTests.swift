import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// Artifacts beside an image: in a real registry, which keeps no list of referrers, and behind a front that does.
@Suite(.timeLimit(.minutes(2))) struct ReferrersTests {
    private let type = AccessTrace.mediaType
    private let events = Events()

    private func client(_ host: String) -> RegistryClient {
        let events = events
        return RegistryClient(
            configuration: RegistryConfiguration(
                hosts: [host: HostConfiguration(usesPlainHTTP: true)], retry: RetryPolicy(maxAttempts: 2))
        ) { events.add($0) }
    }

    /// Pushes an image with one blob. The blob's content is never read.
    private func push(_ client: RegistryClient, _ reference: Reference) async throws -> (Descriptor, ChunkdImage) {
        func put(_ bytes: [UInt8]) async throws -> Descriptor {
            _ = try await client.push(.bytes(bytes), digest: SHA256.hash(bytes), to: reference)
            return Descriptor(mediaType: MediaTypes.ociConfig, digest: SHA256.hash(bytes), size: UInt64(bytes.count))
        }
        let digests = (0..<10).map { SHA256.hash([UInt8($0)]) }
        let index = try ChunkIndex(chunks: digests.enumerated().map { (UInt64($0.offset + 1) * 4096, $0.element) })
        let blob = ChunkdImage.Blob(
            descriptor: try await put([1, 2, 3]), compression: .raw, rawSize: 3,
            index: try await put(index.caibx(sizes: (4096, 4096, 4096))), seekTable: nil)
        let manifest = Manifest(
            config: try await put(Array("{}".utf8)),
            layers: ChunkdImage.layers(
                bootstrap: try await put([UInt8](repeating: 7, count: 4096)), blobs: [blob]))
        let bytes = try OCIJSON.encode(manifest)
        let digest = try await client.pushManifest(bytes, mediaType: MediaTypes.ociManifest, to: reference)
        return (
            Descriptor(mediaType: MediaTypes.ociManifest, digest: digest, size: UInt64(bytes.count)),
            try ChunkdImage(manifest: manifest, bytes: bytes)
        )
    }

    private func trace(_ digest: Digest, _ image: ChunkdImage, _ chunks: Range<Int>) throws -> AccessTrace {
        try AccessTrace(
            image: digest, blobs: image.traceBlobs(), runs: [.init(blob: 0, chunks: chunks)], bytes: 4096)
    }

    private func attach(
        _ trace: AccessTrace, _ client: RegistryClient, _ subject: Descriptor, _ reference: Reference,
        created: String = "2026-01-01T00:00:00Z"
    ) async throws -> RegistryClient.Attached {
        try await client.attach(
            trace.encoded(), artifactType: type, annotations: [RegistryClient.createdAnnotation: created], to: subject,
            in: reference)
    }

    @Test func withoutAListTheTagIsWrittenAndForeignEntriesStayAsTheyAre() async throws {
        let registry = try RegistryFixture.start()
        let client = client(registry.host)
        let reference = try Reference("\(registry.host)/team/app:1")
        let (subject, image) = try await push(client, reference)
        let blobs = try image.traceBlobs()
        #expect(try await client.trace(of: subject.digest, blobs: blobs, in: reference) == nil)

        // A signature from another tool, with fields that this client does not know.
        let foreign = Manifest(
            artifactType: "application/vnd.example.signature",
            config: Descriptor(mediaType: MediaTypes.ociEmpty, digest: SHA256.hash(Array("{}".utf8)), size: 2),
            layers: [image.bootstrap], subject: subject)
        let bytes = try OCIJSON.encode(foreign)
        let digest = try await client.pushManifest(
            bytes, mediaType: MediaTypes.ociManifest, to: reference.byDigest(SHA256.hash(bytes)))
        let entry = """
            {"artifactType":"application/vnd.example.signature","digest":"\(digest)","mediaType":"\(MediaTypes.ociManifest)",\
            "odd":{"list":[1,2.5,true,null,"text"]},"size":\(bytes.count)}
            """
        let list = #"{"manifests":[\#(entry)],"mediaType":"\#(MediaTypes.ociIndex)","odd":"kept","schemaVersion":2}"#
        let tag = try Reference(
            registry: registry.host, repository: "team/app", tag: RegistryClient.referrersTag(of: subject.digest))
        _ = try await client.pushManifest(Array(list.utf8), mediaType: MediaTypes.ociIndex, to: tag)

        let first = try await attach(trace(subject.digest, image, 0..<3), client, subject, reference)
        #expect(!first.isListedByRegistry && first.replaced == 0)
        let second = try await attach(
            trace(subject.digest, image, 4..<9), client, subject, reference, created: "2026-01-02T00:00:00Z")
        #expect(second.replaced == 1)
        let now = try await client.manifest(tag)
        guard case .index(let index) = now.document else { return #expect(Bool(false), "the tag is no index") }
        #expect(index.manifests.map(\.digest) == [digest, second.manifest.digest])
        #expect(index.manifests.last?.artifactType == type)
        let text = String(decoding: now.bytes, as: UTF8.self)
        #expect(text.contains(entry) && text.contains(#""odd":"kept""#), "\(text)")

        let found = try await client.trace(of: subject.digest, blobs: blobs, in: reference)
        #expect(found?.trace.runs == [.init(blob: 0, chunks: 4..<9)])
        #expect(found?.manifest.digest == second.manifest.digest)
        // That the registry keeps no list was found out once.
        #expect(events.results(.referrers) == ["not_found"])
        let artifact = try await client.manifest(reference.byDigest(second.manifest.digest))
        guard case .manifest(let manifest) = artifact.document else { return #expect(Bool(false), "no manifest") }
        #expect(manifest.subject?.digest == subject.digest && manifest.config.mediaType == MediaTypes.ociEmpty)
    }

    @Test func somethingElseUnderTheTagIsNotOverwritten() async throws {
        let registry = try RegistryFixture.start()
        let client = client(registry.host)
        let reference = try Reference("\(registry.host)/team/app:1")
        let (subject, image) = try await push(client, reference)
        let other = try Reference("\(registry.host)/team/app:\(RegistryClient.referrersTag(of: subject.digest))")
        _ = try await push(client, other)
        let error = await #expect(throws: RegistryError.self) {
            try await attach(trace(subject.digest, image, 0..<1), client, subject, reference)
        }
        #expect(error?.code == .invalidDocument, "\(error?.message ?? "")")
    }

    @Test func theNewestGoodTraceIsTakenAndABadOneIsNot() async throws {
        let registry = try RegistryFixture.start()
        let client = client(registry.host)
        let reference = try Reference("\(registry.host)/team/app:1")
        let (subject, image) = try await push(client, reference)
        let blobs = try image.traceBlobs()
        let good = try await attach(trace(subject.digest, image, 0..<3), client, subject, reference)
        // Of another image, and no trace at all, each said to be newer.
        var entries = [good.manifest]
        for (number, content) in [
            try trace(SHA256.hash([1]), image, 4..<5).encoded(), Array("chunkd-trace 2.0\n".utf8),
        ].enumerated() {
            let bad = try await client.attach(
                content, artifactType: type,
                annotations: [RegistryClient.createdAnnotation: "2027-01-0\(number + 1)T00:00:00Z"], to: subject,
                in: reference)
            entries.append(bad.manifest)
        }
        let tag = try Reference("\(registry.host)/team/app:\(RegistryClient.referrersTag(of: subject.digest))")
        _ = try await client.pushManifest(
            OCIJSON.encode(ImageIndex(manifests: entries)), mediaType: MediaTypes.ociIndex, to: tag)
        let found = try await client.trace(of: subject.digest, blobs: blobs, in: reference)
        #expect(found?.manifest.digest == good.manifest.digest)

        _ = try await client.pushManifest(
            OCIJSON.encode(ImageIndex(manifests: Array(entries.dropFirst()))), mediaType: MediaTypes.ociIndex, to: tag)
        let error = await #expect(throws: RegistryError.self) {
            try await client.trace(of: subject.digest, blobs: blobs, in: reference)
        }
        #expect(error?.code == .invalidDocument)
    }

    @Test func aRegistryThatKeepsAListIsAskedForItPageByPage() async throws {
        let registry = try RegistryFixture.start()
        let front = try PythonServer.start(module: "referrers_front", arguments: ["\(registry.port)"])
        let client = client(front.host)
        let reference = try Reference("\(front.host)/team/app:1")
        let (subject, image) = try await push(client, reference)
        let blobs = try image.traceBlobs()
        #expect(try await client.trace(of: subject.digest, blobs: blobs, in: reference) == nil)
        let old = try await attach(trace(subject.digest, image, 0..<3), client, subject, reference)
        let new = try await attach(
            trace(subject.digest, image, 4..<9), client, subject, reference, created: "2026-01-02T00:00:00Z")
        #expect(old.isListedByRegistry && new.isListedByRegistry)
        let found = try await client.trace(of: subject.digest, blobs: blobs, in: reference)
        #expect(found?.manifest.digest == new.manifest.digest)
        #expect(front.log.contains("artifactType=application%2Fvnd.chunkd.trace.v1"), "\(front.log)")
        #expect(!front.log.contains("/manifests/sha256-"), "the tag is for registries without a list")
        // One page an entry: both were read.
        #expect(front.log.contains("page=1"))
    }
}
