import FoundationEssentials
import HTTPTransfer
import NIOPosix

/// The name of a namespaced Kubernetes object.
struct ObjectName: Sendable, Equatable, CustomStringConvertible {
    let namespace: String
    let name: String

    /// Parses the `NAMESPACE/NAME` of a setting.
    init(_ text: String, setting: String) throws(IssuerError) {
        let parts: [Substring] = text.split(separator: "/", omittingEmptySubsequences: false)
        let allowed: Set<Character> = Set("abcdefghijklmnopqrstuvwxyz0123456789.-")
        guard parts.count == 2, parts.allSatisfy({ !$0.isEmpty && $0.first != "." && $0.allSatisfy(allowed.contains) })
        else { throw IssuerError(.configuration, "\(setting): expected NAMESPACE/NAME, found \"\(text)\"") }
        namespace = String(parts[0])
        name = String(parts[1])
    }

    var description: String { "\(namespace)/\(name)" }

    /// The user name of the service account with this name.
    var userName: String { "system:serviceaccount:\(namespace):\(name)" }
}

/// The three calls that the issuer makes to the API server, as a pod makes them. Never uses a proxy. Thread-safe.
final class KubernetesAPI: Sendable {
    enum Resource: String { case secrets, configmaps }

    /// The fields that Secrets and ConfigMaps share. The values of a Secret are in base64.
    struct Object: Codable {
        struct Metadata: Codable { let resourceVersion: String }

        let metadata: Metadata
        let data: [String: String]?
    }

    /// The `status` of a TokenReview.
    struct Review: Decodable {
        struct User: Decodable {
            let username: String?
            let extra: [String: [String]]?
        }

        let authenticated: Bool?
        let user: User?
        let audiences: [String]?
        let error: String?
    }

    /// Reviews in flight. At 10 ms each, 16 serve 1,600 nodes per second.
    static let maxReviews: Int = 16
    /// Reviews that wait for their turn. Further clients are told to retry.
    static let maxQueuedReviews: Int = 512
    /// A Secret holds at most 1 MiB, which is 1.4 MiB in base64.
    private static let maxObjectBytes: Int = 2 << 20
    private static let maxReviewBytes: Int = 64 << 10
    private static let timeouts: TransferTimeouts = TransferTimeouts(
        queue: .seconds(5), connect: .seconds(3), firstByte: .seconds(8), total: .seconds(10))

    private let origin: String
    private let directory: String
    private let files: NIOThreadPool
    private let client: TransferClient = TransferClient(
        limits: TransferLimits(onDemandPerOrigin: maxReviews, maxQueued: maxQueuedReviews))

    /// `directory` holds the pod's `token` and `ca.crt`. They are read on `files`.
    init(environment: [String: String], directory: String, files: NIOThreadPool) throws(IssuerError) {
        guard let host: String = environment["KUBERNETES_SERVICE_HOST"], !host.isEmpty,
            let port: UInt16 = environment["KUBERNETES_SERVICE_PORT"].flatMap({ UInt16($0) })
        else {
            throw IssuerError(
                .configuration,
                "the issuer runs in a pod: KUBERNETES_SERVICE_HOST or KUBERNETES_SERVICE_PORT is not set"
            )
        }
        origin = host.contains(":") ? "https://[\(host)]:\(port)" : "https://\(host):\(port)"
        self.directory = directory
        self.files = files
    }

    func shutDown() async { await client.shutDown() }

    func get(_ resource: Resource, _ name: ObjectName) async throws(IssuerError) -> Object {
        let result: TransferResult = try await send(.get, Self.path(resource, name), priority: .bulk)
        return try Self.decode(result, "get \(resource) \(name)")
    }

    /// Merges `data` into an object. Returns false if the object has changed since `read`.
    func patch(
        _ resource: Resource, _ name: ObjectName, read: Object, data: [String: String]
    ) async throws(IssuerError) -> Bool {
        let result: TransferResult = try await send(
            .patch, Self.path(resource, name), body: Object(metadata: read.metadata, data: data), priority: .bulk)
        if result.head.status == 409 { return false }
        let _: Object = try Self.decode(result, "patch \(resource) \(name)")
        return true
    }

    func review(token: String, audience: String) async throws(IssuerError) -> Review {
        struct Request: Encodable {
            struct Spec: Encodable {
                let token: String
                let audiences: [String]
            }

            let apiVersion: String = "authentication.k8s.io/v1"
            let kind: String = "TokenReview"
            let spec: Spec
        }
        struct Response: Decodable { let status: Review }
        let result: TransferResult = try await send(
            .post, "/apis/authentication.k8s.io/v1/tokenreviews",
            body: Request(spec: Request.Spec(token: token, audiences: [audience])), priority: .onDemand)
        let response: Response = try Self.decode(result, "create a TokenReview", hiding: token)
        return response.status
    }

    private static func path(_ resource: Resource, _ name: ObjectName) -> String {
        "/api/v1/namespaces/\(name.namespace)/\(resource.rawValue)/\(name.name)"
    }

    /// Each priority has its own connections, so a burst of reviews does not delay the maintenance of the CA.
    private func send(
        _ method: TransferRequest.Method, _ path: String, body: (any Encodable)? = nil, priority: TransferPriority
    ) async throws(IssuerError) -> TransferResult {
        do {
            // The kubelet rotates the token.
            let token: String = try await files.runIfActive { [directory] in
                try BoundToken.read(directory + "/token").text
            }
            var request: TransferRequest = TransferRequest(
                method, url: origin + path,
                headers: [("Authorization", "Bearer " + token), ("Accept", "application/json")], priority: priority,
                security: TransferSecurity(caFile: directory + "/ca.crt"), timeouts: Self.timeouts)
            if let body {
                request.body = .bytes(Array(try JSONEncoder().encode(body)))
                request.headers.append(
                    ("Content-Type", method == .patch ? "application/merge-patch+json" : "application/json"))
            }
            let limit: Int = method == .post ? Self.maxReviewBytes : Self.maxObjectBytes
            return try await client.perform(request, sink: .collecting(limit: limit))
        } catch let error as TransferError where error.code != .certificate {
            // libcurl's text contains timings, which would make every failure look new.
            throw IssuerError(.unavailable, "cannot reach the API server at \(origin): \(error.reason)")
        } catch { throw IssuerError(.unavailable, "cannot call the API server at \(origin): \(error)") }
    }

    private struct Status: Decodable { let message: String }

    private static func decode<Value: Decodable>(
        _ result: TransferResult, _ action: String, hiding token: String? = nil
    ) throws(IssuerError) -> Value {
        guard (200...299).contains(result.head.status) else {
            var message: String = (try? JSONDecoder().decode(Status.self, from: Data(result.body)))?.message ?? ""
            if let token { message.replace(token, with: "[token]") }
            throw IssuerError(
                .unavailable, "cannot \(action): the API server returned \(result.head.status) \(message)")
        }
        guard let value: Value = try? JSONDecoder().decode(Value.self, from: Data(result.body)) else {
            throw IssuerError(.unavailable, "cannot \(action): the API server's response is malformed")
        }
        return value
    }
}
