import ChunkCore
import Glibc
import LinuxSystem
import OCISpec
import RegistryClient
import Synchronization
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(2))) struct PieceFetcherTests {
    /// Logs what the fetcher asks of peers and of its meter. The peer delivers in one round, or never.
    private final class Log: Sendable {
        let entries = Mutex<[String]>([])
        let round: String?

        init(peerDelivers round: String? = nil) { self.round = round }

        func fetch(within timeout: Duration, isLastResort: Bool) async throws -> NodeName? {
            let asked = isLastResort ? "last" : "first"
            entries.withLock { $0.append(asked) }
            return asked == round ? NodeName("peer") : nil
        }
        var meter: DownloadMeter {
            DownloadMeter(
                admit: { self.note("admit", $0, $1) },
                record: { bytes, registry, _ in self.note("record", bytes, registry) })
        }
        private func note(_ verb: String, _ bytes: UInt64, _ registry: String?) {
            entries.withLock { $0.append("\(verb) \(bytes) \(registry == nil ? "peer" : "registry")") }
        }
    }

    private struct Stream: BlobSink {
        func writeAll(_ bytes: UnsafeRawBufferPointer, at offset: UInt64) {}
    }

    private let registry: RegistryFixture
    private let events = Events()
    private let client: RegistryClient
    private let repository: Reference
    private let image: SampleImage

    init() async throws {
        registry = try RegistryFixture.start()
        let hosts = [registry.host: HostConfiguration(usesPlainHTTP: true)]
        client = RegistryClient(configuration: RegistryConfiguration(hosts: hosts)) { [events] in events.add($0) }
        repository = try Reference("\(registry.host)/app:1")
        image = try SampleImage(size: 1000)
        try await image.push(client, to: repository)
    }

    @Test func aLayerFromAPeerCostsTheRegistryNothing() async throws {
        let log = Log(peerDelivers: "first")
        let peer = try await PieceFetcher(client, meter: log.meter)
            .fetch(image.descriptor, of: repository, peers: log.fetch, into: Stream())
        #expect(peer != nil && events.results(.range).isEmpty)
        #expect(log.entries.withLock { $0 } == ["first", "record 1000 peer", "admit 1000 peer"])
    }

    @Test func theRegistryDeliversAPieceThatNoPeerHas() async throws {
        let (log, buffer) = (Log(), BlobBuffer(capacity: 0))
        let peer = try await PieceFetcher(client, meter: log.meter)
            .fetch(image.descriptor, piece: 100..<300, of: repository, peers: log.fetch, into: buffer)
        #expect(peer == nil && buffer.bytes == Array(image.blob[100..<300]))
        #expect(log.entries.withLock { $0 } == ["first", "admit 200 registry", "record 200 registry"])
    }

    @Test func peersAreAskedAgainWhenTheRegistryFails() async throws {
        let absent = try SampleImage(size: 1000, seed: 2).descriptor
        let fetcher = PieceFetcher(client)
        #expect(
            try await fetcher.fetch(absent, of: repository, peers: Log(peerDelivers: "last").fetch, into: Stream())
                != nil)
        let error = await #expect(throws: RegistryError.self) {
            try await fetcher.fetch(absent, of: repository, peers: Log().fetch, into: Stream())
        }
        #expect(error?.code == .notFound)
    }

    @Test func aLocalFileErrorLeavesPeersToTryForAPieceButNotForALayer() async throws {
        let (fetcher, full) = (PieceFetcher(client), try File(path: "/dev/full", flags: O_WRONLY))
        let peers = Log(peerDelivers: "last")
        #expect(
            try await fetcher.fetch(image.descriptor, piece: 0..<9, of: repository, peers: peers.fetch, into: full)
                != nil)
        let error = await #expect(throws: RegistryError.self) {
            try await fetcher.fetch(image.descriptor, of: repository, peers: peers.fetch, into: full)
        }
        #expect(error?.code == .localFile)
    }

    @Test func aCorruptLayerIsDownloadedOnceMore() async throws {
        let hex = image.descriptor.digest.hex
        let path = "\(registry.dataDirectory)/docker/registry/v2/blobs/sha256/\(hex.prefix(2))/\(hex)/data"
        try OpenFile(path, writable: true).flip(at: 5)
        let sink = BlobBuffer(capacity: 0)
        let error = await #expect(throws: RegistryError.self) {
            try await PieceFetcher(client)
                .fetch(image.descriptor, of: repository, peers: Log(peerDelivers: "last").fetch, into: sink)
        }
        #expect(error?.code == .digestMismatch && events.results(.range).count == 2)
    }
}
