import FoundationEssentials
import HTTPTransfer
import Kubernetes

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

/// The three calls that the issuer makes to the API server, as a pod makes them. Thread-safe.
struct KubernetesAPI: Sendable {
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

    /// Reviews in flight. At 10 ms each, 16 serve 1,600 nodes per second. Once the client's queue is full too, further
    /// nodes are told to retry.
    static let maxReviews: Int = KubernetesClient.maxRequests
    private static let maxReviewBytes: Int = 64 << 10

    private let client: KubernetesClient

    /// `directory` holds the pod's `token` and `ca.crt`.
    init(environment: [String: String], directory: String) throws(IssuerError) {
        do { client = try KubernetesClient(environment: environment, directory: directory) } catch {
            throw IssuerError(.configuration, error.message)
        }
    }

    func shutDown() async { await client.shutDown() }

    func get(_ resource: Resource, _ name: ObjectName) async throws(IssuerError) -> Object {
        do { return try await client.fetch(Object.self, Self.request(.get, resource, name)) } catch {
            throw IssuerError(.unavailable, error.message)
        }
    }

    /// Merges `data` into an object. Returns false if the object has changed since `read`.
    func patch(
        _ resource: Resource, _ name: ObjectName, read: Object, data: [String: String]
    ) async throws(IssuerError) -> Bool {
        var request = Self.request(.patch, resource, name)
        request.contentType = "application/merge-patch+json"
        do {
            request.body = Array(try JSONEncoder().encode(Object(metadata: read.metadata, data: data)))
            _ = try await client.fetch(Object.self, request)
            return true
        } catch {
            if (error as? KubernetesError)?.status == 409 { return false }
            throw IssuerError(.unavailable, "\(error)")
        }
    }

    func review(token: String, audience: String) async throws(IssuerError) -> Review {
        struct Body: Encodable {
            struct Spec: Encodable {
                let token: String
                let audiences: [String]
            }

            let apiVersion: String = "authentication.k8s.io/v1"
            let kind: String = "TokenReview"
            let spec: Spec
        }
        struct Response: Decodable { let status: Review }
        var request = KubernetesClient.Request(.post, "/apis/authentication.k8s.io/v1/tokenreviews")
        (request.maxResponseBytes, request.secret) = (Self.maxReviewBytes, token)
        do {
            request.body = Array(try JSONEncoder().encode(Body(spec: Body.Spec(token: token, audiences: [audience]))))
            return try await client.fetch(Response.self, request).status
        } catch { throw IssuerError(.unavailable, "\(error)") }
    }

    /// With a priority of its own, so that a burst of reviews does not delay the maintenance of the CA.
    private static func request(
        _ method: TransferRequest.Method, _ resource: Resource, _ name: ObjectName
    ) -> KubernetesClient.Request {
        var request = KubernetesClient.Request(
            method, "/api/v1/namespaces/\(name.namespace)/\(resource.rawValue)/\(name.name)")
        request.priority = .bulk
        return request
    }
}
