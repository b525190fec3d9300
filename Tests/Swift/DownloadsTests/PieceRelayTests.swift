import ChunkCore
import Cluster
import Concurrency
import FetchScheduling
import Integrity
import OCISpec
import RegistryClient
import TestSupport
import Testing

@testable import Downloads

@Suite(.timeLimit(.minutes(1))) struct PieceRelayTests {
    @Test func aPeerIsRefusedAndTheNodeDownloadsWhileAStalledRelayHasAllPlaces() async throws {
        let (registry, silent) = (try RegistryFixture.start(), try RegistryFixture.start())
        silent.pause()
        defer { silent.resume() }
        let plain = HostConfiguration(usesPlainHTTP: true)
        let client = RegistryClient(
            configuration: RegistryConfiguration(hosts: [registry.host: plain, silent.host: plain]))
        let work = try WorkQueue("test", threads: 1)
        defer { work.stop() }
        let bytes: [UInt8] = [1, 2, 3]
        let blob = Descriptor(mediaType: "", digest: SHA256.hash(bytes), size: 3)
        func download(from host: String) throws -> PieceDownload {
            let source = PieceSource(
                origin: try Reference("\(host)/app:1"), fetcher: PieceFetcher(client), peers: nil,
                engine: DownloadEngine { false }, priority: .demand, stalls: StalledDownloads(), work: work)
            return PieceDownload(table: PieceTable(blob), store: nil, source: source)
        }
        let (stalled, small) = (try download(from: silent.host), try download(from: registry.host))
        _ = try await client.push(.bytes(bytes), digest: blob.digest, to: small.source.origin)
        let relays = SharedAllowance(1)
        _ = await stalled.answer(0, mayFetch: true, wait: .zero, relays: relays)
        try #require(relays.resize(0, to: 1) == 0)
        let answer: PartAnswer = await small.answer(0, mayFetch: true, wait: .seconds(3600), relays: relays)
        if case .coming = answer {} else { Issue.record("the peer is not told to ask again: \(answer)") }
        #expect(try await small.bytes(of: 0) == bytes)
        silent.resume()
        await client.shutDown()
    }
}
