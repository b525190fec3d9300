import ChunkCore
import Integrity
import LinuxSystem
import OCISpec
import TestSupport
import Testing
import Zstandard

@testable import LazyIndex

@Suite("Layers are decompressed however containerd finds them framed")
struct LayerFramingTests {
    private let scratch: ScratchDirectory
    private let archive: [UInt8]

    init() throws {
        scratch = try ScratchDirectory("framing")
        var layer: TarArchive = TarArchive()
        layer.add("file", .file, Array((0..<5000).map { "\($0)" }.joined().utf8))
        archive = layer.whole
        try Directory.replaceFile(scratch.appending("archive"), archive)
    }

    private func stored(_ script: String) throws -> [UInt8] {
        try Command.run("sh", "-c", "cd \(scratch.path) && { \(script); } <archive >stored")
        return try File(path: scratch.appending("stored"), flags: 0).contents(limit: 1 << 20)
    }

    private func decoded(_ bytes: [UInt8], as type: MediaTypes.LayerCompression, piece: Int) throws -> [UInt8] {
        let decoder: LayerDecoder = try LayerDecoder(type, notingCheckpoints: .every(4096))
        var output: [UInt8] = []
        for start in stride(from: 0, to: bytes.count, by: piece) {
            decoder.add(Array(bytes[start...].prefix(piece)))
            while try decoder.next(1 << 20, { output += $0 }) {}
        }
        _ = try decoder.finishNotes()
        return output
    }

    @Test(arguments: [
        "cat", "gzip", "gzip; printf junk", "gzip; head -c 9000 /dev/zero", "cat | zstd --long=29",
        #"printf '\120\052\115\030\0\0\0\0'; zstd"#,
    ])
    func underAnyMediaTypeAndInPiecesOfAnySize(script: String) throws {
        let bytes: [UInt8] = try stored(script)
        for type in [MediaTypes.LayerCompression.none, .gzip, .zstd] {
            for piece in [3, bytes.count] { #expect(try decoded(bytes, as: type, piece: piece) == archive) }
        }
    }

    @Test(arguments: ["gzip", "zstd"])
    func aLongRunOfZerosComesInPiecesThatTheGateAccepts(compressor: String) throws {
        let decoder = try LayerDecoder(.none)
        decoder.add(try stored("head -c 40M /dev/zero | \(compressor)"))
        var sizes: [Int] = [0]
        while try decoder.next(4 << 20, { sizes[sizes.count - 1] += $0.count }) { sizes.append(0) }
        let total: Int = sizes.reduce(0, +)
        let largest: Int = sizes.max() ?? 0
        #expect(total == 40 << 20)
        #expect(largest <= 16 << 20)
    }

    @Test func aLargerWindowIsRefusedWithTheRemedy() throws {
        let bytes: [UInt8] = try stored("cat | zstd --long=30")
        let error = #expect(throws: ZstandardError.self) { try decoded(bytes, as: .zstd, piece: bytes.count) }
        #expect(error.map { "\($0)" }?.contains("512 MiB: compress with --long=29") == true)
    }

    @Test func aLongLayerWithoutPlacesIsPulledInFull() {
        func layer(size: UInt64) -> OCISpec.OCIImage.Layer {
            let digest: Digest = SHA256.hash(archive)
            let descriptor: Descriptor = Descriptor(mediaType: MediaTypes.dockerLayerTar, digest: digest, size: size)
            return OCISpec.OCIImage.Layer(descriptor: descriptor, compression: .none, diffID: digest)
        }
        #expect(layer(size: 256 << 20).mayBeLazy(hasData: true, hasCheckpoints: false))
        #expect(!layer(size: 257 << 20).mayBeLazy(hasData: true, hasCheckpoints: false))
        #expect(layer(size: 257 << 20).mayBeLazy(hasData: true, hasCheckpoints: true))
        #expect(layer(size: 257 << 20).mayBeLazy(hasData: false, hasCheckpoints: false))
    }

    @Test func aDamagedMemberIsStillAnError() throws {
        let bytes: [UInt8] = try stored(#"gzip; printf '\037\213junk'"#)
        #expect(throws: (any Error).self) { try decoded(bytes, as: .gzip, piece: bytes.count) }
    }
}
