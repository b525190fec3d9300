import ChunkCore
import HTTPTransfer
import Integrity
import OCISpec
import TestSupport
import Testing

@testable import RegistryClient

/// The registry has two connections for pieces, so a repository may use one.
@Suite(.timeLimit(.minutes(1))) struct RepositoryShareTests {
    private let server: PythonServer
    private let client: RegistryClient
    private let blob = Descriptor(mediaType: "", digest: SHA256.hash(OddRegistry.content), size: OddRegistry.size)

    init() throws {
        server = try OddRegistry.start()
        client = RegistryClient(
            configuration: RegistryConfiguration(
                hosts: [server.host: HostConfiguration(usesPlainHTTP: true)], limits: TransferLimits(bulkPerOrigin: 1)))
    }

    private func piece(of repository: String, watch: SilenceWatch? = nil) async throws -> [UInt8] {
        var fetcher = PieceFetcher(client)
        fetcher.silence = watch
        return try await fetcher.piece(0..<10, of: blob, in: try Reference("\(server.host)/\(repository)"))
    }

    /// Takes a connection for this requester, and keeps it until the task is cancelled.
    private func stall(as requester: String) async -> Task<Void, any Error> {
        let path: String = "/v2/ok/blobs/\(blob.digest)"
        let before: Int = OddRegistry.count(server, path)
        var request = TransferRequest(url: "http://\(server.host)\(path)", range: 0..<10, priority: .bulk)
        request.requester = "\(server.host)/\(requester)"
        let sink = TransferSink(head: { _ in .deliver(limit: .max) }, body: { _ in .pause })
        let task = Task<Void, any Error> { [request] in _ = try await client.transfers.perform(request, sink: sink) }
        #expect(await Wait.eventually(.seconds(30)) { OddRegistry.count(server, path) > before })
        return task
    }

    private static func watch(_ limit: Duration) -> SilenceWatch {
        var watch = SilenceWatch(limit: limit)
        watch.endsRequests = true
        return watch
    }

    @Test func aRepositoryWaitsForItsOwnConnectionsOnlyAndIsNotSilentMeanwhile() async throws {
        let stalled: Task<Void, any Error> = await stall(as: "ok")
        defer { stalled.cancel() }
        let watch: SilenceWatch = Self.watch(.milliseconds(300))
        let queued = Task { try await piece(of: "ok", watch: watch) }
        #expect(try await piece(of: "pieces") == Array(OddRegistry.content[..<10]))
        // The wait for a connection has to outlast the limit of silence.
        try await Task.sleep(for: watch.limit * 2)
        #expect(OddRegistry.count(server, "/v2/ok/") == 1)
        #expect(!watch.isSilent("\(server.host)/ok"))
        queued.cancel()
        let error = await #expect(throws: (any Error).self) { try await queued.value }
        #expect((error as? RegistryError)?.isSilence != true)
    }

    @Test func aRepositoryThatWasAskedIsSilent() async {
        let error = await #expect(throws: RegistryError.self) {
            try await piece(of: "mute", watch: Self.watch(.milliseconds(30)))
        }
        #expect(error?.isSilence == true)
    }
}
