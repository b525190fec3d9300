import ChunkCore
import Concurrency
import LinuxSystem
import OCISpec

/// Reads the pieces of a running pull from its spools. It fetches nothing, and the pull never waits for it. Thread-safe.
final class ArrivingLayers: Sendable {
    static let pollInterval: Duration = .milliseconds(50)
    /// Polls for one piece, two seconds in all. A slower pull must not keep faster nodes from uploading the layer.
    private static let maxPolls: Int = 40

    /// By the digest of the compressed layer.
    private let spools: [Digest: LayerSpool]
    private let isOver = Monitor<Bool>(false)

    init(_ spools: [Digest: LayerSpool]) { self.spools = spools }

    var isPulling: Bool { !isOver.withLock { $0 } }
    func endPull() { isOver.withLock { $0 = true } }

    func hasBegun(_ blob: Digest, from repository: String) -> Bool {
        spools[blob]?.source.origin.name == repository && spools[blob]?.tables[blob]?.held[0]?.offset != nil
    }

    /// Passes on the pieces in order, unverified. False if one of them did not arrive.
    func read(_ blob: Digest, _ take: (_ bytes: [UInt8], _ offset: UInt64) async throws -> Void) async throws -> Bool {
        guard let spool = spools[blob], let table = spool.tables[blob] else { return false }
        for number in 0..<table.count {
            for _ in 0..<Self.maxPolls {
                guard table.held[number]?.offset == nil, isPulling else { break }
                try await Task.sleep(for: Self.pollInterval)
            }
            guard let location = table.held[number], let offset = location.offset else { return false }
            let range: Range<UInt64> = table.range(of: number)
            let bytes: [UInt8] = try await spool.source.work.run {
                try location.file.bytes(at: offset, count: range.count)
            }
            guard !spool.isLost else { return false }
            try await take(bytes, range.lowerBound)
        }
        return true
    }
}
