import ChunkCore
import Concurrency
import Fetching
import Glibc
import LinuxSystem

/// Streams a layer's archive to the gate's draft. While the gate reads one file, the next is filled.
struct LayerFeed {
    /// Passes on about `size` further bytes of the archive, or none if it has none yet. It may block.
    typealias Producer = @Sendable (_ size: Int, _ take: (UnsafeRawBufferPointer) throws -> Void) throws -> Void

    /// Bytes in one file, about, and the most that the gate takes.
    private static let fileSize: Int = 4 << 20
    private static let maxFileSize: Int = 16 << 20

    private let diffID: Digest
    private let gate: GateClient
    private let work: WorkQueue
    /// They are mapped, since a decompressor yields only a few pages at a time.
    private var files: [Arena]
    private var sending: [Task<Void, any Error>] = []
    private(set) var written: UInt64 = 0

    /// Writes a layer with `body`, and has the gate verify it. Nil if the gate has the layer already.
    static func writing<Value>(
        _ diffID: Digest, to gate: GateClient, on work: WorkQueue, _ body: (inout LayerFeed) async throws -> Value
    ) async throws -> Value? {
        let files: [Arena] = try (0..<2).map { _ in try Arena(slotSize: maxFileSize, slotCount: 1) }
        var feed = LayerFeed(diffID: diffID, gate: gate, work: work, files: files)
        guard try await gate.beginLayer(diffID) else { return nil }
        let value: Value
        do {
            value = try await body(&feed)
            for send in feed.sending { try await send.value }
        } catch {
            // A piece that is under way would go into the next try.
            for send in feed.sending { _ = await send.result }
            // A separate task, so that the draft is freed with its slot even if this one is cancelled.
            await Task { await gate.giveUpLayer(diffID) }.value
            throw error
        }
        try await gate.endLayer(diffID)
        return value
    }

    /// Sends all that `produce` has.
    /// - Parameter check: gets the size so far, before each piece is sent.
    mutating func drain(_ produce: @escaping Producer, check: (UInt64) throws -> Void) async throws {
        while true {
            if sending.count == files.count { try await sending.removeFirst().value }
            let memory: Arena = files[0]
            let count: Int = try await work.run {
                var count: Int = 0
                try produce(Self.fileSize) { piece in
                    let room = UnsafeMutableRawBufferPointer(rebasing: memory.slot(0)[count...])
                    guard piece.count <= room.count else { throw SystemError(EFBIG, "write", "a piece of a layer") }
                    room.copyMemory(from: piece)
                    count += piece.count
                }
                return count
            }
            if count == 0 { return }
            files.reverse()
            written += UInt64(count)
            try check(written)
            sending.append(
                Task { [gate, diffID, previous = sending.last] in
                    // The gate needs the bytes in order.
                    try await previous?.value
                    try await gate.appendLayer(diffID, memory.file, count: count)
                })
        }
    }
}
