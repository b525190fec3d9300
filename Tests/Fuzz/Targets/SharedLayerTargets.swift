import ChunkModel
import Integrity
import LazyIndex
import Zstandard

@testable import Cluster

let sharedLayerFuzzTargets: [FuzzTarget] = [
    FuzzTarget(name: "archive-assembly", run: fuzzArchiveAssembly),
    FuzzTarget(name: "chunk-run", run: fuzzChunkRun),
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
        part.dropFirst().withUnsafeBytes { run.append($0, frameSize: isFrame ? $0.count : nil) }
    }
    let found = run.verified(1..<3, of: index)
    require(found.count <= 2 && found.bytes == Array(repeatElement(chunk, count: found.count).joined()), "wrong chunks")
    require(found.count > 0 || found.isWrong, "an empty response is accepted")
}

@Sendable private func fuzzManifestRecord(_ bytes: [UInt8]) {
    guard let record = ManifestRecord(decoding: bytes) else { return }
    require(
        ManifestRecord(decoding: record.encoded) == record || record.encoded.count > ManifestRecord.maxBytes,
        "another record")
}
