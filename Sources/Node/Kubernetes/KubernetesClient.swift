import ChunkCore
import Concurrency
import FoundationEssentials
import Glibc
import HTTPTransfer
import LinuxSystem

/// Calls the API server with a pod's service account. Never uses a proxy, and never retries. Thread-safe.
package final class KubernetesClient: Sendable {
    package struct Request: Sendable {
        package var method: TransferRequest.Method
        /// The path and the query, already escaped.
        package var target: String
        package var body: [UInt8]?
        package var contentType: String
        package var accept: String = "application/json"
        /// Each priority has its own connections.
        package var priority: TransferPriority = .onDemand
        /// etcd stores objects of up to 1.5 MiB.
        package var maxResponseBytes: Int = 4 << 20
        package var timeout: Duration = .seconds(10)
        /// A secret in the body, which the server's error message may quote.
        package var secret: String?

        package init(
            _ method: TransferRequest.Method = .get, _ target: String, body: [UInt8]? = nil,
            contentType: String = "application/json"
        ) {
            (self.method, self.target, self.body, self.contentType) = (method, target, body, contentType)
        }
    }

    package static let accountDirectory: String = "/var/run/secrets/kubernetes.io/serviceaccount"
    /// Requests of the default priority in flight, and those that wait for their turn. Further ones fail.
    package static let maxRequests: Int = 16
    package static let maxQueuedRequests: Int = 512
    private static let maxTokenBytes: Int = 8 << 10

    private let origin: String
    private let directory: String
    private let files: WorkQueue
    private let client = TransferClient(
        limits: TransferLimits(onDemandPerOrigin: maxRequests, maxQueued: maxQueuedRequests))

    /// `directory` holds the pod's `token` and `ca.crt`.
    package init(environment: [String: String], directory: String = accountDirectory) throws(KubernetesError) {
        guard let host = environment["KUBERNETES_SERVICE_HOST"], !host.isEmpty,
            let port = environment["KUBERNETES_SERVICE_PORT"].flatMap({ UInt16($0) })
        else {
            throw KubernetesError("this runs in a pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set")
        }
        origin = host.contains(":") ? "https://[\(host)]:\(port)" : "https://\(host):\(port)"
        self.directory = directory
        do { files = try WorkQueue("token", threads: 1) } catch { throw KubernetesError("\(error)") }
    }

    package func shutDown() async {
        await client.shutDown()
        files.stop()
    }

    /// Returns the body of a successful response.
    @discardableResult
    package func send(_ request: Request) async throws(KubernetesError) -> [UInt8] {
        try await perform(request, sink: .collecting(limit: request.maxResponseBytes))
    }

    package func fetch<Value: Decodable>(_ type: Value.Type, _ request: Request) async throws(KubernetesError) -> Value
    {
        let body = try await send(request)
        guard let value = try? JSONDecoder().decode(type, from: Data(body)) else {
            throw KubernetesError("cannot \(Self.action(request)): the API server's response is malformed")
        }
        return value
    }

    func perform(_ request: Request, sink: TransferSink) async throws(KubernetesError) -> [UInt8] {
        // A watch is silent while nothing changes, so only the total time is limited.
        let timeouts = TransferTimeouts(
            queue: .seconds(5), connect: .seconds(3), firstByte: request.timeout, progressWindow: request.timeout,
            progressBytes: 0, total: request.timeout)
        var transfer = TransferRequest(
            request.method, url: origin + request.target,
            headers: [("Authorization", "Bearer " + (try await token())), ("Accept", request.accept)],
            priority: request.priority, security: TransferSecurity(caFile: directory + "/ca.crt"), timeouts: timeouts)
        if let body = request.body {
            transfer.body = .bytes(body)
            transfer.headers.append(("Content-Type", request.contentType))
        }
        let result: TransferResult
        do { result = try await client.perform(transfer, sink: sink) } catch {
            // libcurl's text contains timings, which would make every failure look new.
            let cause = error.code == .certificate ? error.message : error.reason
            throw KubernetesError("cannot reach the API server at \(origin): \(cause)")
        }
        let status = result.head.status
        if (200...299).contains(status) { return result.body }
        var message = (try? JSONDecoder().decode(Status.self, from: Data(result.body)))?.message ?? ""
        if let secret = request.secret { message.replace(secret, with: "[token]") }
        throw KubernetesError(
            status: status, "cannot \(Self.action(request)): the API server returned \(status) \(message)")
    }

    /// Read for each request, since the kubelet rotates it.
    private func token() async throws(KubernetesError) -> String {
        let path = directory + "/token"
        do {
            let bytes = try await files.run { () throws(SystemError) in
                try File(path: path, flags: O_RDONLY).contents(limit: Self.maxTokenBytes)
            }
            return String(decoding: bytes.prefix { $0 > 32 }, as: UTF8.self)
        } catch { throw KubernetesError("cannot read \(path): \(error)") }
    }

    private static func action(_ request: Request) -> String {
        "\(request.method.rawValue) \(request.target.prefix { $0 != "?" })"
    }

    /// Escapes a segment of a path, or a value in a query (RFC 3986, section 2.3).
    package static func escaped(_ text: String) -> String { PercentEncoding.encode(text) }
}

/// The body of an error.
struct Status: Decodable {
    let code: Int?
    let message: String?
}
