import Catalogue
import ChunkCore
import Fetching
import ImageFormat
import Integrity
import LazyIndex
import OCISpec
import RegistryClient
import TestSupport
import Testing
import Zstandard

@testable import Cluster
@testable import LayerPulls

@Suite("Layers are shared by themselves") struct SharedLayerTests {
    private static func digest(_ text: String) -> Digest { SHA256.hash(Array(text.utf8)) }

    private static func key(
        host: String = "r.example", stored: String = "gzip", diffID: String = "tar", sample: UInt8 = 1
    ) -> LayerKey {
        let layer = OCISpec.OCIImage.Layer(
            descriptor: Descriptor(mediaType: "", digest: digest(stored), size: 9000), compression: .gzip,
            diffID: digest(diffID))
        return LayerKey(host: host, layer, sample: [UInt8](repeating: sample, count: 4096))
    }

    @Test func aKeyDependsOnTheHostBothDigestsAndTheEndOfTheLayer() {
        let keys = [
            Self.key(), Self.key(host: "t.example"), Self.key(stored: "x"), Self.key(diffID: "x"), Self.key(sample: 2),
        ]
        #expect(Set(keys).count == keys.count && keys[0] == Self.key())
        #expect(LayerKey.sampleRange(ofSize: 9000) == 4904..<9000 && LayerKey.sampleRange(ofSize: 10) == 0..<10)
        // The indexer and the logs see these two.
        #expect(Set([keys[0].secret, keys[0].name, keys[0].indexerID]).count == 3)
    }

    @Test func aLayerIsWithdrawnWithItsLastImage() throws {
        let blob = BlobKey(blob: Self.digest("tar"), index: Self.digest("index"))
        var images = SharedImages()
        for name in ["a", "b"] {
            var image = try #require(
                SharedImage(
                    Self.digest(name), from: name, keys: [blob], digests: [],
                    key: ManifestKey(manifest: Array(name.utf8)), fileKeys: [:]))
            image.layers = [HeldLayer(Self.key(), blob: blob)]
            _ = images.set(image, for: Self.digest(name))
        }
        let (first, last) = (images.set(nil, for: Self.digest("a")), images.set(nil, for: Self.digest("b")))
        #expect(first.layers.isEmpty && !first.ids.contains(Self.key().id(of: blob)))
        #expect(last.layers == [Self.key()] && last.ids.contains(Self.key().id(of: blob)) && images.footprint == 0)
    }

    @Test(arguments: [511, 4096, 1 << 20])
    func anArchiveIsAssembledExactly(piece: Int) throws {
        var layer = TarArchive()
        for size in [0, 1, 511, 512, 4096, 4097, 200_000, 3] {
            layer.add("file-\(size)", .file, (0..<size).map { UInt8(truncatingIfNeeded: $0 % 251 + size) })
        }
        var (splitter, headers, device) = (LayerSplitter(), [UInt8](), [UInt8]())
        try layer.whole.withUnsafeBytes { try splitter.feed($0, headers: { headers += $0 }, chunk: { device += $0 }) }
        try splitter.finish { device += $0 }
        let compressed = try headers.withUnsafeBytes { try FrameCompressor().compress($0) }
        let assembler = try ArchiveAssembler(headers: compressed)
        var (diffID, rest) = ([UInt8](), device[...])
        while true {
            if try assembler.next(piece, { diffID += $0 }) > 0 { continue }
            if rest.isEmpty { break }
            assembler.add(Array(rest.prefix(piece)))
            rest = rest.dropFirst(piece)
        }
        #expect(diffID == layer.whole)
        #expect(try ArchiveAssembler.size(headers: compressed) == layer.whole.count)
    }

    @Test func aResponseCountsUpToItsFirstWrongChunk() throws {
        let chunks = (0..<4).map { [UInt8](repeating: $0, count: 8192) }
        let index = try ChunkIndex(chunks: chunks.enumerated().map { (UInt64($0 + 1) * 8192, SHA256.hash($1)) })
        func verified(_ sent: [Int], framed: Set<Int>) throws -> (bytes: [UInt8], count: Int, isWrong: Bool) {
            var run = ChunkRun()
            for number in sent {
                let bytes =
                    framed.contains(number)
                    ? try chunks[number].withUnsafeBytes { try FrameCompressor().compress($0) } : chunks[number]
                for half in [bytes.prefix(5), bytes.dropFirst(5)] {
                    half.withUnsafeBytes {
                        run.append($0, of: framed.contains(number) ? PeerFrame(size: bytes.count) : nil)
                    }
                }
            }
            return run.verified(1..<4, of: index)
        }
        #expect(try verified([1, 2, 3], framed: [1, 2]) == (Array(chunks[1...].joined()), 3, false))
        #expect(try verified([1, 2], framed: []) == (chunks[1] + chunks[2], 2, false))
        #expect(try verified([1, 0, 3], framed: [0]) == (chunks[1], 1, true))
        #expect(try verified([1, 2, 3, 3], framed: []).isWrong && verified([], framed: []).isWrong)
    }

    @Test func onlyAnUnavailableRegistryIsReplaced() {
        let outages: [RegistryError.Code] = [.unreachable, .serverError, .rateLimited, .circuitOpen]
        let refusals: [RegistryError.Code] = [.unauthorized, .notFound, .digestMismatch, .unexpectedStatus, .cancelled]
        #expect(outages.allSatisfy { RegistryError($0, "").isOutage })
        #expect(!refusals.contains { RegistryError($0, "").isOutage })
    }

    @Test func aManifestRecordHasALimit() {
        let record = ManifestRecord(time: 7, subject: "r.example/app:1", body: Array("a\nb".utf8))
        #expect(ManifestRecord(decoding: record.encoded) == record)
        #expect(ManifestRecord(decoding: record.encoded + repeatElement(0, count: ManifestRecord.maxBytes)) == nil)
        #expect(ManifestRecord(decoding: Array("-1 r.example/app:1\n".utf8)) == nil)
    }

    @Test func aZstdLayerIsStreamedOnlyWithinTheReadDeadline() {
        let layer = OCISpec.OCIImage.Layer(
            descriptor: Descriptor(mediaType: "", digest: Self.digest("zstd"), size: 5 << 30), compression: .zstd,
            diffID: Self.digest("tar"))
        #expect(!layer.mayBeLazy && layer.isStreamed(within: .seconds(600)) && !layer.isStreamed(within: .seconds(599)))
    }
}
