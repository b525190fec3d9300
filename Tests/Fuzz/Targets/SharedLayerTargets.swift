import ChunkCore
import Fetching
import Integrity
import LazyIndex
import OCISpec
import RegistryClient
import Zstandard

@testable import Cluster

let sharedLayerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "archive-assembly", run: fuzzArchiveAssembly),
    FuzzTarget(name: "chunk-run", run: fuzzChunkRun),
    FuzzTarget(name: "delta", run: fuzzDelta),
    FuzzTarget(name: "manifest-record", run: fuzzManifestRecord),
]

/// A peer's tar metadata gives no more bytes than were asked for, and no more than its archive has.
@Sendable private func fuzzArchiveAssembly(_ bytes: [UInt8]) {
    guard let headers = try? bytes.withUnsafeBytes({ try FrameCompressor().compress($0) }),
        let size = try? ArchiveAssembler.size(headers: headers), let assembler = try? ArchiveAssembler(headers: headers)
    else { return }
    var total = 0
    for _ in 0..<64 {
        var taken = 0
        guard let count = try? assembler.next(3000, { taken += $0.count }) else { return }
        require(count == taken && count <= 3000, "another number of bytes")
        total += count
        if count == 0 { assembler.add([UInt8](repeating: 7, count: 5000)) }
    }
    require(total <= size, "more than the archive")
}

/// Only right chunks come out. Parts are separated by the byte 255, and those that begin with an odd byte are frames.
@Sendable private func fuzzChunkRun(_ bytes: [UInt8]) {
    let chunk = [UInt8](repeating: 0x62, count: 4096)
    guard let index = try? ChunkIndex(chunks: (1...3).map { (4096 * $0, SHA256.hash(chunk)) }) else { return }
    var run = ChunkRun()
    for part in bytes.split(separator: 255) {
        let isFrame = part.first.map { $0 & 1 == 1 } ?? false
        part.dropFirst().withUnsafeBytes { run.append($0, of: isFrame ? PeerFrame(size: $0.count) : nil) }
    }
    let found = run.verified(1..<3, of: index)
    require(found.count <= 2 && found.bytes == Array(repeatElement(chunk, count: found.count).joined()), "wrong chunks")
    require(found.count > 0 || found.isWrong, "an empty response is accepted")
}

/// A peer's delta stays within its output, and leaves no base behind for the next frame. Any input is a usable base too.
@Sendable private func fuzzDelta(_ bytes: [UInt8]) {
    guard let decompressor = try? FrameDecompressor(), !bytes.isEmpty else { return }
    let base = Array("The quick brown fox jumps over the lazy dog, and then it does so again.".utf8)
    func decode(_ frame: [UInt8], from base: [UInt8], size: Int) -> [UInt8]? {
        var output = [UInt8](repeating: 0, count: size)
        let done: Void? = frame.withUnsafeBytes { frame in
            base.withUnsafeBytes { base in
                output.withUnsafeMutableBytes { try? decompressor.decompress(frame, from: base, into: $0) }
            }
        }
        return done == nil ? nil : output
    }
    _ = decode(bytes, from: base, size: base.count)
    let chunk = Array(bytes.dropFirst()) + base
    var frame = [UInt8](repeating: 0, count: FrameCompressor.bound(rawSize: chunk.count))
    let size = chunk.withUnsafeBytes { chunk in
        bytes.withUnsafeBytes { base in
            frame.withUnsafeMutableBytes { try? FrameCompressor.delta(chunk, from: base, into: $0) }
        }
    }
    require(decode(Array(frame.prefix(size ?? 0)), from: bytes, size: chunk.count) == chunk, "another chunk")
}

@Sendable private func fuzzManifestRecord(_ bytes: [UInt8]) {
    guard let record = ManifestRecord(decoding: bytes) else { return }
    require(
        ManifestRecord(decoding: record.encoded) == record || record.encoded.count > ManifestRecord.maxBytes,
        "another record")
    require(!record.isRefusal || record.group == nil, "a refusal that its repository's refusal would withdraw")
    guard let repository = try? Reference("r.example/app") else { return }
    require(RecordScope(anonymousAt: repository).open(record) == nil, "a forged seal")
    guard let image = try? OCIJSON.decode(RecordedImage.self, from: record.body) else { return }
    require(image.fetched.map { SHA256.hash($0.bytes) == image.descriptor.digest } ?? true, "another document")
}
