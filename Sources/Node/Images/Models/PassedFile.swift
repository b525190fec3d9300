import ChunkCore
import Concurrency
import OCISpec
import RegistryClient
import Synchronization

/// A file for which the node has no room, as one client reads it from the origin. It is **not** verified. Thread-safe.
final class PassedFile: Sendable {
    private typealias Flight = SingleFlight<Int, [UInt8]>.Flight

    /// Chunks of one request. One such block is sent while the next arrives.
    private static let maxBlock: Int = 8

    private let grant: HubGrant
    private let relay: HubRelay
    private let chunks: Range<Int>
    private let memory: SharedAllowance
    private let share: Int
    private let blocks: Mutex<[Int: Flight]> = Mutex([:])

    /// - Parameter memory: counts chunks. Once it is used up, blocks have a single one.
    init(_ range: Range<UInt64>, of grant: HubGrant, _ relay: HubRelay, memory: SharedAllowance) {
        let size = UInt64(FileContent.chunkSize)
        self.grant = grant
        self.relay = relay
        self.memory = memory
        chunks = Int(range.lowerBound / size)..<Int((range.upperBound - 1) / size) + 1
        share = memory.resize(0, to: 2 * min(Self.maxBlock, chunks.count))
    }

    deinit {
        blocks.withLock { for flight in $0.values { flight.cancel() } }
        _ = memory.resize(share, to: 0)
    }

    /// Chunks are read in order.
    func chunk(_ number: Int) async throws -> [UInt8] {
        let width: Int = max(1, share / 2)
        let first: Int = number - (number - chunks.lowerBound) % width
        let block: Flight = blocks.withLock { blocks in
            blocks.removeValue(forKey: first - width)?.cancel()
            let block: Flight = blocks[first] ?? fetch(first, count: width)
            blocks[first] = block
            let next: Int = first + width
            if chunks.contains(next), blocks[next] == nil { blocks[next] = fetch(next, count: width) }
            return block
        }
        let bytes: [UInt8] = try await block.wait()
        return Array(bytes[((number - first) * FileContent.chunkSize)...].prefix(FileContent.chunkSize))
    }

    private func fetch(_ first: Int, count: Int) -> Flight {
        let size = UInt64(FileContent.chunkSize)
        let end: UInt64 = min(grant.file.size, UInt64(min(chunks.upperBound, first + count)) * size)
        let range: Range<UInt64> = UInt64(first) * size..<end
        return SingleFlight<Int, [UInt8]>().begin(0) { [relay, grant] in
            let received: Mutex<[UInt8]> = Mutex([])
            received.withLock { $0.reserveCapacity(range.count) }
            try await relay.stream(range, of: grant) { piece in received.withLock { $0.append(contentsOf: piece) } }
            let bytes: [UInt8] = received.withLock { $0 }
            guard bytes.count == range.count else {
                throw RegistryError(.sizeMismatch, "the file does not have its stated size")
            }
            return bytes
        }.flight
    }
}
