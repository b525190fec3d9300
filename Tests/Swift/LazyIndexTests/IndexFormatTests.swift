import ChunkCore
import Concurrency
import Integrity
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

@testable import LazyIndex

/// Writes to `indexer.repository` as the indexer of release 0.5.0 did: under a numbered tag, without a subject.
private struct TaggedIndexStore: IndexStore {
    let client: RegistryClient
    let repository: Reference
    let number: Int

    var source: IndexSearch.Repository? { nil }

    func put(_ blob: [UInt8], _ digest: Digest) async throws {
        _ = try await client.push(.bytes(blob), digest: digest, to: repository)
    }

    func attach(
        _ blobs: [Descriptor], artifactType: String, annotations: [String: String], to image: Descriptor
    ) async throws -> (artifact: Descriptor, list: IndexList) {
        var annotations = annotations
        annotations[LazyIndex.imageAnnotation] = image.digest.description
        try await put(ReferrerManifest.configBytes, SHA256.hash(ReferrerManifest.configBytes))
        let artifact = try ReferrerManifest(
            of: blobs, artifactType: artifactType, annotations: annotations, subject: nil)
        let tag = try repository.at(.tag("lazy-\(image.digest.hex)-\(number)"))
        _ = try await client.pushManifest(artifact.bytes, mediaType: MediaTypes.ociManifest, to: tag)
        return (artifact.descriptor, .tag)
    }
}

@Suite(.timeLimit(.minutes(2))) struct IndexFormatTests {
    private func client(_ registry: IndexRegistry) -> RegistryClient {
        RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: HostConfiguration(usesPlainHTTP: true)]))
    }

    private func make(
        _ image: String, by signer: IndexSigner, in store: some IndexStore, _ client: RegistryClient
    ) async throws -> IndexMaker.Made {
        let work: WorkQueue = try WorkQueue("index", threads: 1)
        defer { work.stop() }
        let files: TemporaryDirectory = try TemporaryDirectory(prefix: "chunkd-index")
        defer { withExtendedLifetime(files) {} }
        let identity: IndexMaker.Signer = try IndexMaker.Signer(
            certificate: Array(TemporaryDirectory.text(of: signer.certificate).utf8),
            key: Array(TemporaryDirectory.text(of: signer.key).utf8))
        return try await IndexMaker(registry: client, signer: identity, work: work, directory: files.path)
            .make(try Reference(image), platform: .current, in: store) { _, _ in }
    }

    private func all(of image: Digest, in place: IndexSearch.Repository, _ client: RegistryClient) async -> [LazyIndex]
    {
        var search: IndexSearch = IndexSearch(client, for: image, in: place)
        var found: [LazyIndex] = []
        while let index = await search.next() { found.append(index) }
        #expect(search.errors.isEmpty)
        return found
    }

    @Test func indexesInTheIndexersRepositoryAreFoundAfterTheCleanUpOfReferrers() async throws {
        let registry: IndexRegistry = try IndexRegistry()
        let client: RegistryClient = client(registry)
        let image: String = try registry.addImage("app", layers: 2)
        let repository = try Reference("\(registry.host)/indexes")
        var made: [IndexMaker.Made] = []
        for number in 1...2 {
            let store = TaggedIndexStore(client: client, repository: repository, number: number)
            made.append(try await make(image, by: try IndexSigner(), in: store, client))
        }
        try registry.deleteOrphans()
        let found: [LazyIndex] = await all(of: made[0].manifest.digest, in: .ofIndexer(repository), client)
        #expect(found.compactMap(\.artifact?.digest) == made.map(\.artifact.digest))
        #expect(found.map(\.layers.count) == [2, 2])
        await client.shutDown()
    }

    @Test func aDamagedPartIsRequestedOnceMoreAndRefusedAndTheOthersAreRead() async throws {
        let registry: IndexRegistry = try IndexRegistry()
        let client: RegistryClient = client(registry)
        let image: String = try registry.addImage("app", layers: 3)
        let place: IndexSearch.Repository = .ofImage(try Reference(image))
        let made: IndexMaker.Made = try await make(
            image, by: try IndexSigner(), in: RegistryIndexStore(client, place.reference), client)
        let index: LazyIndex = try #require(await all(of: made.manifest.digest, in: place, client).first)
        try registry.damagePacks()
        try registry.takeRequests()
        let reader: IndexPartReader = IndexPartReader(index, in: place.reference, client)
        var failures: [RegistryError.Code?] = []
        for part in Set(index.layers.values.flatMap(\.parts)) {
            do { #expect(SHA256.hash(try await reader.read(part, limit: 1 << 20)) == part.digest) } catch {
                failures.append((error as? RegistryError)?.code)
            }
        }
        #expect(failures == [.digestMismatch])
        #expect(try registry.takeRequests().count == 2)
        await client.shutDown()
    }

    @Test func aLargeIndexKeepsAttestationsMetadataAndPlacesApart() async throws {
        var writer: PackWriter = PackWriter()
        var packs: [PackWriter.Pack] = []
        let sizes: [LazyIndex.Kind: Int] = [.attestation: 100, .headers: 1000, .chunks: 200, .checkpoints: 7 << 20]
        for layer in UInt8(0)..<3 {
            for (number, kind) in LazyIndex.Kind.allCases.enumerated() {
                let bytes: [UInt8] = [UInt8](repeating: layer * 4 + UInt8(number), count: sizes[kind] ?? 0)
                if let full = writer.add(bytes, kind, of: SHA256.hash([layer])) { packs.append(full) }
            }
        }
        packs += writer.rest
        #expect(packs.map(\.bytes.count) == [14 << 20, 300, 3600, 7 << 20])

        let descriptors: [Descriptor] = packs.map(\.descriptor)
        let stored: [Digest: [UInt8]] = Dictionary(
            uniqueKeysWithValues: zip(descriptors.map(\.digest), packs.map(\.bytes)))
        let index: LazyIndex = LazyIndex(blobs: descriptors, artifact: nil)
        let reads: Mutex<Int> = Mutex(0)
        let reader: IndexPartReader = IndexPartReader(index) { blob, _ in
            reads.withLock { $0 += 1 }
            return stored[blob.digest] ?? []
        }
        #expect(index.layers.count == 3)
        for part in index.layers.values.flatMap(\.parts) {
            #expect(try await reader.read(part, limit: 7 << 20).count == Int(part.size))
        }
        #expect(reads.withLock { $0 } == 4)
        let checkpoints: Descriptor = try #require(index.layers.values.first?.checkpoints)
        await #expect(throws: RegistryError.self) { try await reader.read(checkpoints, limit: 1 << 20) }
    }

    @Test func aPackWhoseTableDoesNotFitIsIgnored() {
        let (archive, part): (String, String) = (SHA256.hash([1]).hex, SHA256.hash([2]).hex)
        func layers(_ entries: [String], size: UInt64) -> Int {
            let table: String = entries.map { "\(archive):\($0):\(part)" }.joined(separator: ",")
            let pack: Descriptor = Descriptor(
                mediaType: LazyIndex.packType, digest: SHA256.hash([]), size: size,
                annotations: [LazyIndex.tableAnnotation: table])
            return LazyIndex(blobs: [pack], artifact: nil).layers.count
        }
        #expect(layers(["voucher:1", "future:5", "headers:2"], size: 8) == 1)
        #expect(layers(["voucher:1", "headers:2"], size: 4) == 0)
        #expect(layers(["voucher:1", "headers:\(UInt64.max)"], size: 3) == 0)
        #expect(layers(["voucher:+1", "headers:2"], size: 3) == 0)
        #expect(layers(["voucher:1", "headers:\(64 << 20)"], size: 64 << 20 + 1) == 0)
        #expect(layers(["voucher:1", "headers:2"] + Array(repeating: "future:0", count: 4095), size: 3) == 0)
    }

    @Test func trustedSignersComeFirstAndNoSignerHidesAnother() {
        let listed: [(signer: String?, day: Int)] = [("a", 1), ("b", 2), ("b", 3), (nil, 4), ("c", 5), ("d", 6)]
        let artifacts: [Descriptor] = listed.map { signer, day in
            var annotations: [String: String] = [RegistryClient.createdAnnotation: "2026-01-0\(day)T00:00:00Z"]
            annotations[LazyIndex.signerAnnotation] = signer
            return Descriptor(mediaType: "a/b", digest: SHA256.hash([]), size: UInt64(day), annotations: annotations)
        }
        #expect(IndexSearch.ordered(artifacts).map(\.size) == [6, 5, 3, 1, 4, 2])
        #expect(IndexSearch.ordered(artifacts, trust: ["a": true, "d": false]).map(\.size) == [1, 5, 3, 4, 2, 6])
    }
}
