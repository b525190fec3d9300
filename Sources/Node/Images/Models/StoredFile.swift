import Catalogue
import ChunkCore
import Concurrency
import ControlAPI
import Fetching
import ImageState
import Integrity
import LinuxSystem
import Logging
import RegistryClient

/// A model's file in the gate, read one verified chunk at a time. Absent chunks are fetched, and damaged ones are
/// repaired. Thread-safe.
final class StoredFile: Sendable {
    /// The file's blob in the gate and in the fetch engine.
    struct Blob: Sendable {
        let handle: UInt32
        let connection: GateConnection
        let key: BlobKey
    }

    /// Chunks that are checked and fetched together. The gate drops the machine's page cache for each damaged group.
    private static let groupSize: Int = 32
    /// How long the fetch engine gets for a chunk.
    private static let timeout: Duration = .seconds(20)
    private static let pollInterval: Duration = .milliseconds(200)

    let index: ChunkIndex
    private let file: File
    private let blob: Blob
    /// No chunks are fetched ahead outside these.
    private let wanted: Range<Int>
    private let dependencies: ImageDependencies
    private let work: WorkQueue
    private let digest: Digest
    private let relay: HubRelay
    private let grant: HubGrant
    private let groups: SingleFlight<Range<Int>, Void> = SingleFlight(idleTimeout: .seconds(10))

    init(
        _ content: FileContent, _ blob: Blob, for range: Range<UInt64>, _ dependencies: ImageDependencies,
        work: WorkQueue,
        relay: HubRelay, grant: HubGrant
    ) async throws {
        let encoded: File? = try await dependencies.gate.layerIndex(content.layerID)
        let decoded: ChunkIndex? = try await work.run {
            try encoded.map { try ChunkIndex(caibx: $0.contents(limit: Limits.maxChunkIndexSize)) }
        }
        guard let decoded, decoded.file == content else {
            throw AgentError(.image, "the node's index of file \(content.digest) is damaged")
        }
        index = decoded
        file = try await dependencies.gate.blobFile(blob.handle, on: blob.connection)
        wanted = decoded.chunks(covering: range)
        self.blob = blob
        self.dependencies = dependencies
        self.work = work
        (digest, self.relay, self.grant) = (content.digest, relay, grant)
    }

    func chunk(_ number: Int) async throws -> [UInt8] {
        if let bytes: [UInt8] = await read(number) { return bytes }
        let first: Int = number - number % Self.groupSize
        let group: Range<Int> =
            wanted.contains(number) ? wanted.clamped(to: first..<first + Self.groupSize) : number..<number + 1
        let flight: SingleFlight<Range<Int>, Void>.Flight = groups.begin(group) { [self] in
            await relay.lendingToken(for: digest) { await restore(group) }
        }.flight
        let end: ContinuousClock.Instant = .now + Self.timeout
        var isOver: Bool = false
        while !isOver, .now < end {
            isOver = try await flight.wait(atMost: Self.pollInterval) != nil
            if let bytes: [UInt8] = await read(number) { return bytes }
        }
        let entry: ChunkIndex.Entry = index[number]
        let bytes: [UInt8] = try await relay.bytes(entry.range, of: grant)
        guard await work.run({ Self.matches(bytes, entry) }) else {
            throw RegistryError(.digestMismatch, "the node lacks chunk \(number), and the origin serves corrupt data")
        }
        return bytes
    }

    /// Whether a client was sent the file's own bytes.
    func confirms(_ receipt: Receipt) async throws -> Bool {
        let number: Int = index.chunks(covering: receipt.range).lowerBound
        if receipt.isChained { return index[number].digest == receipt.digest }
        let bytes: [UInt8] = try await chunk(number)
        let start = Int(receipt.range.lowerBound - index[number].range.lowerBound)
        return await work.run { SHA256.hash(Array(bytes[start..<start + receipt.range.count])) == receipt.digest }
    }

    /// Nil if the chunk is absent, damaged or unreadable.
    private func read(_ number: Int) async -> [UInt8]? {
        await work.run { [file, entry = index[number]] in
            tolerating("cannot read a stored file") { try file.bytes(at: entry.range.lowerBound, count: entry.size) }
                .flatMap {
                    Self.matches($0, entry) ? $0 : nil
                }
        }
    }

    private static func matches(_ bytes: [UInt8], _ entry: ChunkIndex.Entry) -> Bool {
        bytes.count == entry.size && bytes.withUnsafeBytes { entry.hash($0) } == entry.digest
    }

    /// Has the gate discard the damaged chunks among these, and the fetch engine fetch all that are absent.
    private func restore(_ chunks: Range<Int>) async {
        // Another gate has other handles.
        guard dependencies.gate.current?.number == blob.connection.number else { return }
        let found = await tolerating("cannot verify a stored file") {
            try await dependencies.gate.verify(blob.handle, first: chunks.lowerBound, count: chunks.count)
        }
        guard let found else { return }
        if !found.bad.isEmpty {
            dependencies.logger.error(
                "the disk returned corrupt data: damaged chunks are fetched again",
                metadata: ["blob": "\(blob.key.blob)", "chunks": "\(found.bad)"])
            _ = await dependencies.fetchQueue.repair(blob.key, found.bad)
        }
        if found.absent > 0 { _ = await dependencies.fetchQueue.replay([FetchEventQueue.Portion(blob.key, chunks)]) }
    }
}
