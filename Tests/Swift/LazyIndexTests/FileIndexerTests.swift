import ChunkCore
import Integrity
import LinuxSystem
import OCISpec
import PKI
import PeerTestSupport
import RegistryClient
import TestSupport
import Testing

@testable import LazyIndex

private struct SampleFile {
    let bytes: [UInt8]
    let content: FileContent
    let index: [UInt8]

    init(seed: UInt64, size: Int) throws {
        var random = SeededGenerator(seed: seed)
        let bytes = random.bytes(size)
        var hasher = ChainedHasher()
        bytes.withUnsafeBytes { hasher.update($0) }
        self.bytes = bytes
        content = FileContent(digest: SHA256.hash(bytes), size: UInt64(size))
        index = try hasher.index(of: content).chainedFile()
    }

    func offered(_ key: ManifestKey? = nil) -> FileIndexProtocol.OfferedFile {
        FileIndexProtocol.OfferedFile(content, key: key, index: index)
    }
}

extension IndexerRig {
    fileprivate func offer(
        files: [FileIndexProtocol.OfferedFile], as node: String = "a"
    ) async throws -> FileIndexProtocol.OfferAnswer {
        try await client(node).offer(files: files, of: try Reference("hf://org/model@\(SHA256.hash([]))"))
    }

    fileprivate func upload(_ file: SampleFile, key: ManifestKey? = nil) async throws {
        try #require(try await offer(files: [file.offered(key)]).states == [.upload])
        try await client().upload(file.bytes, ofFile: file.content.digest, at: 0)
    }

    fileprivate func has(_ file: SampleFile, key: ManifestKey? = nil) async throws -> Bool {
        try await !client().files([file.offered(key).id]).isEmpty
    }
}

@Suite("The indexer's store of model files", .timeLimit(.minutes(2)))
struct FileIndexerTests {
    @Test("one node uploads a file, resumes after an interruption, and the signed index survives a restart")
    func resume() async throws {
        let rig = try await IndexerRig()
        let file = try SampleFile(seed: 1, size: 2 << 20 + 77)
        #expect(try await rig.offer(files: [file.offered()]).states == [.upload])
        #expect(try await rig.offer(files: [file.offered()], as: "b").states == [.wait])
        await #expect(throws: LazyIndexError.self) {
            try await rig.client("b").upload(file.bytes, ofFile: file.content.digest, at: 0)
        }
        try await rig.client().upload(Array(file.bytes.prefix(1 << 20)), ofFile: file.content.digest, at: 0)
        #expect(try Directory.names(rig.directory).isEmpty)
        let again = try await rig.offer(files: [file.offered()])
        #expect(again.states == [.upload] && again.offset == 1 << 20)
        try await rig.client().upload(Array(file.bytes.dropFirst(1 << 20)), ofFile: file.content.digest, at: 1 << 20)
        #expect(rig.events.withLock { $0 } == [.madeFiles(model: "hf://org/model@\(SHA256.hash([]))")])

        try rig.restart()
        #expect(try await rig.offer(files: [file.offered()], as: "b").states == [.indexed])
        // The file is in the third lookup.
        let ids = (0..<300).map { SHA256.hash(Array("\($0)".utf8)) } + [file.offered().id]
        let found = try #require(try await rig.client().files(ids).first)
        let attestation = try #require(LayerAttestation(decoding: Array(found.attestation.utf8)))
        #expect(attestation.statement == LayerAttestation(file: file.content, index: SHA256.hash(file.index)).statement)
        #expect(attestation.claimedSigner != nil)
        let part = try #require(found.parts.chunks)
        #expect(try await rig.client().part(part, of: file.content.layerID, in: found.id, limit: 4096) == file.index)

        let next = try await TestAuthority.make()
        try await rig.enroll(with: next)
        let text = try #require(try await rig.client().files([found.id]).first).attestation
        let renewed = try #require(LayerAttestation(decoding: Array(text.utf8)))
        #expect(renewed.statement == attestation.statement)
        #expect(AttestationAuthorities(pem: TestAuthority.read(next.authority.bundle)).signer(of: renewed) != nil)
    }

    @Test("wrong bytes are not signed, and neither they nor a silent node keep others from uploading")
    func failedUploads() async throws {
        let rig = try await IndexerRig()
        let file = try SampleFile(seed: 1, size: 5000)
        #expect(try await rig.offer(files: [file.offered()], as: "wrong").states == [.upload])
        for bytes in [Array(file.bytes.dropLast()), Array(file.bytes.reversed())] {
            await #expect(throws: LazyIndexError.self) {
                try await rig.client("wrong").upload(bytes, ofFile: file.content.digest, at: 0)
            }
        }
        #expect(try await !rig.has(file))
        #expect(try await rig.offer(files: [file.offered()], as: "silent").states == [.upload])
        rig.now.withLock { $0 += ClusterIndexer.uploadTimeout }
        try await rig.upload(file)
        #expect(try await rig.has(file))
    }

    @Test("a private file's digest does not lead to its index", arguments: [5000, 1 << 20 + 1])
    func access(size: Int) async throws {
        let rig = try await IndexerRig()
        let file = try SampleFile(seed: 1, size: size)
        let (key, other) = (ManifestKey(manifest: [1]), ManifestKey(manifest: [2]))
        try await rig.upload(file, key: key)
        var copied = file.offered()
        copied.proof = file.offered(key).proof
        #expect(try await rig.offer(files: [copied]).states == [.upload])
        #expect(try await !rig.has(file))
        #expect(try await rig.has(file, key: key))
        // Anyone can compute the index of a single chunk.
        _ = try await rig.offer(files: [file.offered(other)], as: "b")
        #expect(try await rig.has(file, key: other) == (file.content.chunkCount > 1))
    }

    @Test("the largest model is accepted, four files are uploaded at once, and absurd offers are refused")
    func limits() async throws {
        func file(_ number: Int, size: UInt64 = Limits.maxFileSize) -> FileIndexProtocol.OfferedFile {
            let content = FileContent(digest: SHA256.hash(Array("\(number)".utf8)), size: size)
            return FileIndexProtocol.OfferedFile(content, key: nil, index: [])
        }
        let rig = try await IndexerRig()
        #expect(try await rig.offer(files: [file(0)]).states == [.failed], "its index exceeds the cache")
        try rig.restart(cacheBytes: 1 << 30)
        let files = (0..<Limits.maxFilesPerModel).map { file($0) }
        #expect(try await rig.offer(files: files).states.first == .upload)
        for node in 1...FileIndexer.maxUploads {
            let states = try await rig.offer(files: Array(files.prefix(8)), as: "n\(node)").states
            #expect(states.firstIndex(of: .upload) == (node < FileIndexer.maxUploads ? node : nil))
        }
        for absurd in [files + [file(-1)], [file(0, size: 0)], [file(0, size: .max)]] {
            await #expect(throws: LazyIndexError.self) { try await rig.offer(files: absurd) }
        }
        let lookup = FileIndexProtocol.Lookup(ids: files.prefix(FileIndexProtocol.maxLookupFiles + 1).map(\.id))
        #expect(await rig.post(FileIndexProtocol.lookupPath, try OCIJSON.encode(lookup)).status == 400)
    }

    @Test("damaged offers get a status, and index nothing")
    func damaged() async throws {
        let rig = try await IndexerRig()
        let file = try SampleFile(seed: 1, size: 5000)
        let offer = FileIndexProtocol.Offer(reference: "hf://org/model@\(SHA256.hash([]))", files: [file.offered()])
        var random = SeededGenerator.ofThisRun()
        for _ in 0..<500 {
            var body = try OCIJSON.encode(offer)
            body[Int.random(in: body.indices, using: &random)] = UInt8.random(in: 32...126, using: &random)
            let status = await rig.post(FileIndexProtocol.offerPath, body).status
            #expect(status == 200 || status == 400)
        }
        #expect(try await !rig.has(file))
    }

    @Test("tar layers beyond the limit of an offer form further groups")
    func groups() {
        let layers = (0..<200).map { number in
            let digest = SHA256.hash([UInt8(number)])
            return OCISpec.OCIImage.Layer(
                descriptor: Descriptor(mediaType: "", digest: digest, size: 1), compression: .none, diffID: digest)
        }
        let groups = IndexProtocol.groups(of: layers + layers, manifest: [1])
        #expect(groups.map(\.layers.count) == [127, 73])
        #expect(groups.map { $0.image == IndexProtocol.imageID(manifest: [1]) } == [true, false])
    }
}
