import ChunkCore
import Glibc
import Integrity
import LinuxSystem
import PKI
import PeerNetwork
import TestSupport
import Testing

/// Images whose layers are files (docs/internals/formats/models.md).
@Suite(.serialized, .enabled(if: KernelRequirement.shouldRun, "\(KernelRequirement.comment)"))
final class ModelTests {
    private static let chunk = FileContent.chunkSize
    private let scratch: ScratchDirectory
    private let arguments: [String]
    private let signer: (certificate: [UInt8], key: [UInt8])
    private var gate: RunningGate
    private var client: GateClient
    private var random = SeededGenerator.ofThisRun()

    init() throws {
        scratch = try ScratchDirectory("model")
        let authority = try DevelopmentAuthority.create(
            directory: scratch.appending("pki"), trustDomain: try #require(TrustDomain("test.local")),
            validity: .days(1))
        let files = try authority.issue(indexer: try #require(NodeName("pipeline")), validity: .days(1))
        let pem = try Self.contents(files.certificate)
        signer = (try #require(LayerAttestation.certificate(inPEM: pem)), try Self.contents(files.key))
        arguments = ["--indexers", authority.bundle]
        gate = try RunningGate(scratch, arguments: arguments)
        client = try gate.connect()
    }

    deinit { gate.killAndUnmount() }

    private static func contents(_ path: String) throws -> [UInt8] {
        try File(path: path, flags: O_RDONLY).contents(limit: 64 << 20)
    }

    private func file(_ path: String, _ bytes: [UInt8]) -> FileList.File {
        .init(path: path, size: UInt64(bytes.count), digest: SHA256.hash(bytes))
    }

    private func index(_ bytes: [UInt8]) throws -> ChunkIndex {
        var hasher = ChainedHasher()
        bytes.withUnsafeBytes { hasher.update($0) }
        return try hasher.index(of: file("", bytes).content)
    }

    private func chunk(_ number: Int, of bytes: [UInt8]) -> [UInt8] {
        Array(bytes[(number * Self.chunk)...].prefix(Self.chunk))
    }

    /// Large models take a debug build longer than `GateClient.ask` waits.
    private func ask(_ request: GateProtocol.Request, _ files: [[UInt8]] = []) throws -> GateProtocol.Event {
        try client.send(request, number: 7, try files.map(GateImage.sealed))
        return try client.event(seconds: 120) { event, number in number == 7 ? event : nil }
    }

    private func code(_ request: GateProtocol.Request, _ files: [[UInt8]] = []) throws -> Int32 {
        if case .reply(let errno, _, _) = try ask(request, files) { Int32(errno) } else { 0 }
    }

    /// Streams a layer, and returns the first errno.
    private func stream(_ bytes: [UInt8], as layer: Digest, after begin: GateProtocol.Request) throws -> Int32 {
        var result = try code(begin)
        for start in stride(from: 0, to: bytes.count, by: 3_000_001) where result == 0 {
            let piece = Array(bytes[start...].prefix(3_000_001))
            result = try code(.appendLayer(layer, count: UInt32(piece.count)), [piece])
        }
        return result == 0 ? try code(.endLayer(layer)) : result
    }

    private func write(_ bytes: [UInt8], as claimed: FileContent? = nil, again: Bool = false) throws -> Int32 {
        let content = claimed ?? file("", bytes).content
        return try stream(bytes, as: content.layerID, after: .beginFile(content, again: again))
    }

    private func offer(_ index: ChunkIndex, as claimed: FileContent? = nil) throws -> Int32 {
        let content = try #require(claimed ?? index.file)
        let encoded = index.caibx(sizes: (4096, 4096, 4096))
        let attestation = try #require(
            LayerAttestation(file: content, index: SHA256.hash(encoded)).signed(by: signer.certificate, key: signer.key)
        )
        return try code(.offerLayer(content.layerID), [content.record, attestation.encoded(), encoded])
    }

    private func mount(_ files: [FileList.File], archives: [FileList.Archive] = []) throws -> GateProtocol.ImageInfo {
        let manifest = try FileList(files: files, archives: archives).canonicalManifest()
        let answer = try ask(.openOCIImage(manifest: SHA256.hash(manifest), mount: true), [manifest, []])
        guard case .image(let info) = answer else { throw FixtureError("not opened: \(answer)") }
        return info
    }

    private func expectFiles(_ files: [FileList.File], in info: GateProtocol.ImageInfo) throws {
        for file in files { #expect(SHA256.hash(try Self.contents(info.path + "/" + file.path)) == file.digest) }
    }

    /// Reads a chunk's first page, which must wait until the right bytes are filled.
    private func expectWaits(_ path: String, _ at: GateProtocol.ChunkAddress, for bytes: [UInt8]) throws {
        let reader = try Readers(1, path: path, offset: UInt64(Int(at.chunk) * Self.chunk), length: 4096)
        _ = try client.event { event, _ in event == .miss(at) ? true : nil }
        #expect(try client.fill(at, [bytes[0] ^ 1] + bytes[1...]) == .mismatch)
        #expect(reader.finished == 0)
        #expect(try client.fill(at, bytes) == .resident)
        #expect(try reader.wait() == [.bytes(Array(bytes.prefix(4096)))])
    }

    private func replaceWorker() throws {
        kill(try gate.child(), SIGKILL)
        try #require(client.waitClosed())
        client = try gate.connect()
    }

    private func stored(_ kind: String) throws -> [String] { try storedEntries("\(gate.state)/gate/\(kind)") }

    @Test func filesAreStoredOnceAndSurviveARestart() throws {
        let (weights, config) = (random.bytes(3 * Self.chunk + 77), random.bytes(10))
        var tar = TarArchive()
        tar.add("docs/README", .file, [1, 2, 3])
        let id = SHA256.hash(tar.whole)
        let archive = FileList.Archive(
            path: "docs", size: UInt64(tar.whole.count), digest: id, compression: .none, diffID: id)
        #expect(try [write(weights), write(config), stream(tar.whole, as: id, after: .beginLayer(id))] == [0, 0, 0])
        let files = [
            file("a/b/weights", weights), file("copy", weights), file("docs/.wh.README", config), file("e", []),
        ]
        try expectFiles(files + [file("docs/README", [1, 2, 3])], in: try mount(files, archives: [archive]))
        #expect(try [write(weights), write(weights, again: true)] == [EEXIST, 0])
        let fork = [file("renamed", weights)]
        try expectFiles(fork, in: try mount(fork))
        #expect(try stored("blobs").count == 3)

        client.close()
        gate.stop()
        gate = try RunningGate(scratch, arguments: arguments)
        client = try gate.connect()
        let info = try mount(files, archives: [archive])
        try expectFiles(files, in: info)
        for blob in info.blobs { #expect(try client.verify(blob.handle).bad == []) }
        #expect(try client.counters()[.selfEvents] == 0)
    }

    @Test func aSmallModelIsMountedWhileALargeOneIsSynced() throws {
        let (weights, config) = ([UInt8](repeating: 1, count: 16 << 20), random.bytes(10))
        let fault = try SystemCallFault(.stall, of: ["fdatasync"], inThreads: "sync", of: try gate.child())
        try #require(try write(weights) == 0 && Wait.until(.seconds(20)) { fault.isReached })
        let (large, small) = ([file("weights", weights)], [file("config", config)])
        let manifest: [UInt8] = try FileList(files: large, archives: []).canonicalManifest()
        let digest: Digest = SHA256.hash(manifest)
        try #require(try code(.openOCIImage(manifest: digest, mount: false), [manifest, []]) == 0)
        try #require(try write(config) == 0)
        try client.send(.openOCIImage(manifest: digest, mount: true), number: 8)
        try expectFiles(small, in: try mount(small))
        #expect(!Mount.isMountPoint("\(gate.state)/gate/images/\(digest.hex)/mnt"))
        fault.end()
        let info: GateProtocol.ImageInfo = try client.event { event, number in
            if number == 8, case .image(let info) = event { info } else { nil }
        }
        try expectFiles(large, in: info)
    }

    @Test func wrongBytesLeaveNothing() throws {
        let content = file("", [1, 2, 3]).content
        for wrong: [UInt8] in [[], [1, 2], [1, 2, 4], [1, 2, 3, 0]] {
            #expect(try write(wrong, as: content) == EBADMSG)
        }
        for size in [0, Limits.maxFileSize + 1, .max] {
            #expect(try write([1], as: FileContent(digest: content.digest, size: size)) == EINVAL)
        }
        #expect(try stream(content.record, as: content.layerID, after: .beginLayer(content.layerID)) == EINVAL)
        #expect(try offer(try index([4, 5, 6]), as: content) == EINVAL)
        #expect(try offer(try ChunkIndex(chunks: [(3, content.digest)]), as: content) == EINVAL)
        #expect(try stored("blobs") + stored("layers") == [])
        // Having the file does not make other bytes a proof of access.
        #expect(try [write([1, 2, 3]), write([1, 2, 4], as: content, again: true)] == [0, EBADMSG])
    }

    @Test func noImageGetsAFileByItsDigest() throws {
        let (native, _) = try GateImage.random("native", chunks: 1, using: &random, in: scratch)
        let secret = file("secret", native.blob)
        let id = secret.content.layerID
        #expect(try write(native.blob) == 0)
        let model = try mount([secret])

        let config = Array(#"{"rootfs":{"diff_ids":["\#(id)"]}}"#.utf8)
        let image = Array(#"{"config":{"digest":"\#(SHA256.hash(config))"},"layers":[]}"#.utf8)
        let archive = FileList.Archive(path: nil, size: 1, digest: id, compression: .none, diffID: id)
        for manifest in [image, try FileList(files: [], archives: [archive]).canonicalManifest()] {
            #expect(
                try code(.openOCIImage(manifest: SHA256.hash(manifest), mount: true), [manifest, config]) == EINVAL)
        }
        let chained = try index(native.blob).chainedFile()
        let text = String(decoding: native.manifest, as: UTF8.self)
        let forged = Array(text.replacing(SHA256.hash(native.indexFile).hex, with: SHA256.hash(chained).hex).utf8)
        let request = GateProtocol.Request.openNamed(manifest: SHA256.hash(forged), mount: true, names: [id])
        #expect(try "\(ask(request, [forged, native.bootstrap, chained]))".contains("is a model"))

        try #require(native.index[0].digest == secret.digest)
        let target = GateProtocol.ChunkAddress(blob: try client.open(native).blobs[0].handle, chunk: 0)
        try client.send(.copy(to: target, from: .init(blob: model.blobs[0].handle, chunk: 0)))
        #expect(try client.filled(target, slot: GateProtocol.noSlot) == .mismatch)

        client = try gate.connectSnapshotter()
        let layer = GateProtocol.SnapshotLayer(id: 1, chain: id, manifest: model.manifest, isRestored: true, below: [])
        #expect(try code(.addLayer(layer)) == ENOENT)
        #expect(try code(.findLayer(manifest: model.manifest, chain: id)) == ENOENT)
        #expect(try code(.openImage(manifest: model.manifest, mount: true, blobCount: 0)) == ENOENT)
    }

    @Test(arguments: [false, true])
    func anAttestedFileIsLazyUntilItIsComplete(isDownloadedInFull: Bool) throws {
        let bytes = random.bytes(2 * Self.chunk + 100)
        let files = [file("weights", bytes)]
        #expect(try offer(try index(bytes)) == 0)
        _ = try mount(files)
        try replaceWorker()
        let info = try mount(files)
        let blob = info.blobs[0].handle
        try expectWaits(info.path + "/weights", .init(blob: blob, chunk: 2), for: chunk(2, of: bytes))
        #expect(try mount(files).blobs[0].residentBytes == 100)
        if isDownloadedInFull {
            #expect(try write(bytes, again: true) == 0)
        } else {
            for number in [1, 0] { try client.fill(.init(blob: blob, chunk: UInt32(number)), chunk(number, of: bytes)) }
        }
        #expect(try Wait.until(.seconds(30)) { try mount(files).blobs[0].fullyCached })
        try expectFiles(files, in: info)
        #expect(try client.counters()[.falseVouchers] == 0)
    }

    @Test func anInvalidIndexNeverCompletesAndIsExposedByAFullDownload() throws {
        let (bytes, other) = (random.bytes(Self.chunk + 9), random.bytes(Self.chunk + 9))
        let weights = file("weights", bytes)
        #expect(try offer(try ChunkIndex(file: weights.content, states: [try index(other)[0].digest])) == 0)
        let info = try mount([weights])
        for source in [bytes, other] {
            #expect(try client.fill(.init(blob: info.blobs[0].handle, chunk: 1), chunk(1, of: source)) == .mismatch)
        }
        #expect(try write(bytes, again: true) == EACCES)
        #expect(try client.counters()[.falseVouchers] == 1)
        #expect(try offer(try index(other)) == EACCES)
        #expect(try code(.closeImage(manifest: info.manifest)) == 0)
        #expect(try Wait.until(.seconds(20)) { try code(.removeImage(manifest: info.manifest)) == 0 })
        #expect(try write(bytes) == 0)
        try expectFiles([weights], in: try mount([weights]))
    }

    /// Hashing a tebibyte would take an hour, so each index has made-up states, and the digest that its last chunk leads to.
    @Test func aTebibyteIn200FilesMounts() throws {
        let sizes: [UInt64] = [600 << 30] + Array(repeating: 2182 << 20, count: 199)
        try #require(sizes.reduce(0, +) >= 1 << 40)
        let tails = sizes.map { _ in random.bytes(3000) }
        let state = SHA256.hash([0])
        var files: [FileList.File] = []
        for (size, tail) in zip(sizes, tails) {
            let last = ChunkIndex.Entry(
                range: size..<size + 3000, digest: state, link: .init(previous: state, isLast: true))
            let file = FileList.File(
                path: "\(1000 + files.count)", size: size + 3000, digest: tail.withUnsafeBytes { last.hash($0) })
            let states = Array(repeating: state, count: file.content.chunkCount - 1)
            try #require(try offer(try ChunkIndex(file: file.content, states: states)) == 0)
            files.append(file)
        }
        let info = try mount(files)
        for file in files { #expect(try File(path: info.path + "/" + file.path, flags: O_RDONLY).size() == file.size) }
        for number in [0, 127, 199] {
            let at = GateProtocol.ChunkAddress(
                blob: info.blobs[number].handle, chunk: info.blobs[number].chunkCount - 1)
            try expectWaits(info.path + "/" + files[number].path, at, for: tails[number])
        }
    }

    @Test func aThousandFilesMountAndSurviveTheirWorker() throws {
        let contents = (0..<1000).map { _ in random.bytes(50) }
        let files = contents.enumerated().map { file("tensor-\(1000 + $0)", $1) }
        for file in files { try #require(try offer(try ChunkIndex(file: file.content, states: [])) == 0) }
        _ = try mount(files)
        try replaceWorker()
        let info = try mount(files)
        for number in [0, 256, 999] {
            let at = GateProtocol.ChunkAddress(blob: info.blobs[number].handle, chunk: 0)
            try expectWaits(info.path + "/" + files[number].path, at, for: contents[number])
        }
    }

    @Test(.engines("fanotify", "fuse", "loop"))
    func aCompleteModelIsCachedOnceReadDirectlyAndRepaired() throws {
        let bytes = random.bytes(17 * Self.chunk + 1234)
        let files = [file("weights", bytes)]
        #expect(try write(bytes) == 0)
        let backing = try File(path: "\(gate.state)/gate/blobs/\(try stored("blobs")[0])/data", flags: O_RDWR)
        var info = try mount(files)
        let path = info.path + "/weights"
        try expectFiles(files, in: info)
        #expect(try backing.cachedBytes() < Self.chunk)
        let copy = scratch.appending("copy")
        try Command.run("dd", "if=\(path)", "of=\(copy)", "iflag=direct", "bs=4M")
        #expect(SHA256.hash(try Self.contents(copy)) == files[0].digest)

        try replaceWorker()
        info = try mount(files)
        try backing.writeAll([bytes[5 * Self.chunk] ^ 1], at: UInt64(5 * Self.chunk))
        try backing.dataSync()
        #expect(try client.verify(info.blobs[0].handle).bad == [5])
        try expectWaits(path, .init(blob: info.blobs[0].handle, chunk: 5), for: chunk(5, of: bytes))
        try expectFiles(files, in: info)
        #expect(try !mount(files).tainted)
        #expect(try client.counters()[.selfEvents] == 0)
        #expect(try Wait.until(.seconds(20)) { try code(.closeImage(manifest: info.manifest)) == 0 })
        #expect(try Wait.until(.seconds(20)) { try code(.removeImage(manifest: info.manifest)) == 0 })
    }
}
