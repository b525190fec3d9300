import ChunkCore
import FoundationEssentials
import HTTPServing
import NIOCore
import OCISpec
import Synchronization

/// `test-registry`: serves the `TestImage` of SEED on its node's loopback address, and records who has downloaded it.
final class TestRegistry: Sendable {
    /// The bytes that a registry has sent.
    struct Deliveries: Codable, Equatable, Sendable {
        var layerToAgent: Int = 0
        var layerToContainerd: Int = 0
        var configToContainerd: Int = 0
    }

    /// The pod's other container reports this file as its termination message.
    static let deliveriesFile: String = "/shared/deliveries"

    private let pod: PodEnvironment
    private let image: TestImage
    private let deliveries = Mutex(Deliveries())

    init(_ pod: PodEnvironment) throws {
        self.pod = pod
        image = TestImage(seed: try pod.required("SEED"))
        try record { _ in }
    }

    /// Runs until the task is cancelled.
    func run() async throws {
        let server: HTTPServer = try await start(port: TestImage.port)
        while (try? await Task.sleep(for: .seconds(3600))) != nil {}
        await server.stop()
    }

    func start(port: Int) async throws -> HTTPServer {
        do {
            return try await HTTPServer.start(
                host: TestImage.host, port: port, group: EventLoops.metrics,
                policy: ResponderPolicy(maxConnections: 64, idle: .seconds(30), stall: .seconds(30))
            ) { [self] in respond(to: $0) }
        } catch { throw ProgramError("cannot listen on \(TestImage.host):\(port): \(error)") }
    }

    /// It writes only to a file in memory, so it does not block.
    func respond(to request: ServerRequest) -> ServerResponse {
        guard ["GET", "HEAD"].contains(request.method) else { return ServerResponse(405) }
        let path: Substring = request.target.prefix { $0 != "?" }
        if path == "/v2/" { return ServerResponse(200) }
        func find(_ kind: String, in contents: [TestImage.Content]) -> TestImage.Content? {
            contents.first { path == "/v2/\(TestImage.name)/\(kind)/\($0.digest)" }
        }
        guard
            let content: TestImage.Content = find("manifests", in: [image.index] + image.manifests)
                ?? find("blobs", in: [image.layer] + image.configs)
        else { return ServerResponse(404) }
        let size = UInt64(content.bytes.count)
        let asked: RequestedRange? = request.field("range").flatMap { RequestedRange($0) }
        guard let range: Range<UInt64> = asked.map({ $0.range(of: size) }) ?? 0..<size else {
            return ServerResponse(416)
        }
        var response = ServerResponse(
            asked == nil ? 200 : 206,
            headers: [("Content-Type", content.mediaType), ("Docker-Content-Digest", "\(content.digest)")],
            body: .bytes(Array(content.bytes[Int(range.lowerBound)..<Int(range.upperBound)])))
        if asked != nil {
            response.headers.append(("Content-Range", "bytes \(range.lowerBound)-\(range.upperBound - 1)/\(size)"))
        }
        guard request.method == "GET" else { return response }
        let isAgent: Bool = request.field("user-agent")?.hasPrefix("chunkd/") == true
        do { try count(range.count, of: content.digest, isAgent: isAgent) } catch { return ServerResponse(500) }
        return response
    }

    private func count(_ bytes: Int, of digest: Digest, isAgent: Bool) throws {
        if digest == image.layer.digest {
            try record { if isAgent { $0.layerToAgent += bytes } else { $0.layerToContainerd += bytes } }
        } else if !isAgent, image.configs.contains(where: { $0.digest == digest }) {
            try record { $0.configToContainerd += bytes }
        }
    }

    private func record(_ change: (inout Deliveries) -> Void) throws {
        try deliveries.withLock { deliveries in
            change(&deliveries)
            try pod.write(
                String(decoding: try JSONEncoder().encode(deliveries), as: UTF8.self), to: Self.deliveriesFile)
        }
    }
}
