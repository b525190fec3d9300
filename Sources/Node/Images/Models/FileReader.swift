import ChunkCore
import Concurrency
import Integrity
import LayerPulls
import LinuxSystem
import Synchronization

/// The error of a client that has received bytes which are not the file's.
package struct WrongBytesSent: Error, CustomStringConvertible {
    package let description: String = "the origin sent corrupt data, which this client has received: start it over"
}

/// Chooses the bytes that one client may see: verified ones, and those that the running download has from the origin
/// itself. For the latter it keeps receipts, which it checks once the file is verified. Thread-safe.
final class FileReader: Sendable {
    private struct State {
        var stored: Result<StoredFile, any Error>?
        /// Set instead of `stored` if the node has no room for the file.
        var passed: PassedFile?
        var unchecked: [Receipt] = []
        /// The first chunks, as far as all of them came from a draft, and the state of SHA-256 after them.
        var chain: (count: Int, state: Digest?) = (0, nil)
    }

    /// A smaller file arrives in one piece, so nothing is gained by sending it before the gate has verified it.
    private static let leastStreamed: UInt64 = 4 << 20
    private static let pollInterval: Duration = .milliseconds(10)

    private let content: FileContent
    /// Other ranges are parts of parallel downloads, which could not end any earlier.
    private let isStreamed: Bool
    /// The bytes that the client may have from other responses, earlier or parallel ones.
    private let kept: UInt64
    private let recipient: ReceiptTable.Recipient
    private let receiptTable: ReceiptTable
    private let work: WorkQueue
    private let draft: @Sendable () -> FilePuller.Draft?
    private let state = Mutex(State())
    private let downloadEnded = Signal()

    init(
        _ content: FileContent, range: Range<UInt64>, recipient: ReceiptTable.Recipient, receiptTable: ReceiptTable,
        isResumed: Bool, work: WorkQueue, draft: @escaping @Sendable () -> FilePuller.Draft?
    ) {
        self.content = content
        self.recipient = recipient
        self.receiptTable = receiptTable
        self.work = work
        self.draft = draft
        isStreamed = range.upperBound == content.size && content.size > Self.leastStreamed
        kept = isResumed ? range.lowerBound : 0
    }

    /// Reports the end of the download.
    func finish(_ result: Result<StoredFile, any Error>) {
        state.withLock { $0.stored = $0.stored ?? result }
        downloadEnded.wake()
    }

    /// Reports that the file will not be stored. The client gets the rest from the origin, as it would without chunkd.
    func pass(_ file: PassedFile) {
        state.withLock { $0.passed = file }
        downloadEnded.wake()
    }

    func chunk(_ number: Int) async throws -> [UInt8] {
        while true {
            if let passed: PassedFile = state.withLock({ $0.passed }) { return try await passed.chunk(number) }
            if let stored: StoredFile = try state.withLock({ $0.stored })?.get() {
                try await confirm()
                return try await stored.chunk(number)
            }
            if isStreamed, let bytes: [UInt8] = await drafted(number) { return bytes }
            try await awaitDownload(atMost: isStreamed ? Self.pollInterval : nil)
        }
    }

    /// Returns when all unverified bytes that the client has got are known to be right, or the file is passed through.
    func confirm() async throws {
        while true {
            let receipts: [Receipt] =
                state.withLock { $0.unchecked } + receiptTable.receipts(of: recipient, before: kept)
            if receipts.isEmpty || state.withLock({ $0.passed != nil }) { return }
            try await awaitDownload(atMost: nil)
            guard let stored: StoredFile = try state.withLock({ $0.stored })?.get() else { continue }
            for receipt in receipts {
                try Task.checkCancellation()
                guard try await stored.confirms(receipt) else { throw WrongBytesSent() }
                receiptTable.remove(receipt, for: recipient)
            }
            let checked = Set(receipts)
            state.withLock { $0.unchecked.removeAll(where: checked.contains) }
        }
    }

    /// Notes unverified bytes for the client. They lie within one chunk.
    func note(_ bytes: [UInt8], at range: Range<UInt64>) {
        note(Receipt(range: range, digest: SHA256.hash(bytes), isChained: false))
    }

    private func note(_ receipt: Receipt) {
        state.withLock { $0.unchecked.append(receipt) }
        receiptTable.add(receipt, for: recipient)
    }

    private func awaitDownload(atMost limit: Duration?) async throws {
        await downloadEnded.wait(atMost: limit) { state.withLock { $0.stored != nil || $0.passed != nil } }
        try Task.checkCancellation()
    }

    /// Nil unless the running download has this chunk from the origin.
    private func drafted(_ number: Int) async -> [UInt8]? {
        let start = UInt64(number * FileContent.chunkSize)
        let range: Range<UInt64> = start..<min(content.size, start + UInt64(FileContent.chunkSize))
        guard let draft: FilePuller.Draft = draft(), range.clamped(to: draft.fromOrigin) == range else { return nil }
        return await work.run { [self] in
            let bytes: [UInt8]? = tolerating("cannot read a running download") {
                try draft.file.bytes(at: start, count: range.count)
            }
            guard let bytes, bytes.count == range.count else { return nil }
            let chain: (count: Int, state: Digest?) = state.withLock { $0.chain }
            guard chain.count == number else {
                note(bytes, at: range)
                return bytes
            }
            let link = ChunkIndex.Link(previous: chain.state, isLast: range.upperBound == content.size)
            let entry = ChunkIndex.Entry(range: range, digest: content.digest, link: link)
            let reached: Digest = bytes.withUnsafeBytes { entry.hash($0) }
            state.withLock { $0.chain = (number + 1, reached) }
            note(Receipt(range: range, digest: reached, isChained: true))
            return bytes
        }
    }
}
