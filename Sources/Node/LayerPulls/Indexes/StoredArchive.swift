import ChunkCore
import Concurrency
import Fetching
import ImageState
import LazyIndex
import LinuxSystem

/// The uncompressed archive of a layer that is complete on this node.
struct StoredArchive: LayerBytes {
    /// A multiple of the indexer's piece size.
    private static let pieceSize: Int = 4 << 20

    let size: UInt64
    let canStart: Bool = true
    private let headers: [UInt8]
    /// Nil for a layer without file data.
    private let data: File?
    private let work: WorkQueue

    /// Nil if the layer is incomplete.
    init?(_ diffID: Digest, _ node: ImageDependencies, on work: WorkQueue) async throws {
        let hasData: Bool = try await node.gate.layerIndex(diffID) != nil
        data = hasData ? try await node.storedFile(diffID) : nil
        if hasData, data == nil { return nil }
        let file: File = try await node.gate.layerHeaders(diffID)
        (headers, size) = try await work.run {
            let headers: [UInt8] = try file.contents(limit: Limits.maxBootstrapSize)
            return (headers, try ArchiveAssembler.size(headers: headers))
        }
        self.work = work
    }

    func read(_ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws {
        let assembler = try ArchiveAssembler(headers: headers)
        var (offset, device): (UInt64, UInt64) = (0, 0)
        while offset < size {
            let piece: [UInt8]
            (piece, device) = try await work.run { [device] in
                var (piece, next): ([UInt8], UInt64) = ([], device)
                while piece.count < Self.pieceSize {
                    if try assembler.next(Self.pieceSize - piece.count, { piece += $0 }) > 0 { continue }
                    guard let bytes = try data?.bytes(at: next, count: Self.pieceSize), !bytes.isEmpty else { break }
                    assembler.add(bytes)
                    next += UInt64(bytes.count)
                }
                return (piece, next)
            }
            guard !piece.isEmpty else { return }
            try await take(piece, offset)
            offset += UInt64(piece.count)
        }
    }
}
