import FoundationEssentials
import Glibc
import HTTPServing
import NIOHTTP1
import NIOPosix
import NIOSSL
import PeerTestSupport
import Synchronization
import TestSupport

@testable import PKI

/// A Kubernetes API server on loopback with one Secret, one ConfigMap and TokenReviews, or else the objects of a
/// `FakeCluster`.
final class FakeAPIServer: Sendable {
    struct Object {
        var version: Int = 1
        var data: [String: String] = [:]
    }

    struct State {
        var secret: Object = Object()
        var configMap: Object = Object()
        /// Written to the Secret just before the next patch of it, as another replica would.
        var rival: [String: String]?
        /// The token that the issuer must present.
        var issuerToken: String = "issuer-1"
        /// The `status` of the review of each token, in JSON.
        var reviews: [String: String] = [:]
        var reviewCount: Int = 0
    }

    final class Storage: Sendable {
        let state: Mutex<State> = Mutex(State())
    }

    /// Serves as the issuer's service account directory.
    let directory: TemporaryDirectory
    let server: HTTPServer
    private let host: String
    private let storage: Storage

    init(host: String = "127.0.0.1", cluster: FakeCluster? = nil) async throws {
        self.host = host
        directory = try TemporaryDirectory(prefix: "chunkd-api")
        chmod(directory.path, 0o755)
        let (certificate, key): (String, String) = (directory.path + "/ca.crt", directory.path + "/server.key")
        _ = try await blocking {
            try Command.run(
                "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj",
                "/CN=api", "-addext", "subjectAltName=IP:\(host)", "-keyout", key, "-out", certificate)
        }
        chmod(certificate, 0o644)
        try directory.write("token", "issuer-1\n")
        let context: NIOSSLContext = try TLSEndpoint.context(
            certificate: TemporaryDirectory.text(of: certificate), key: TemporaryDirectory.text(of: key))
        let storage: Storage = Storage()
        self.storage = storage
        server = try await TLSEndpoint.start(
            host: host, port: 0, group: MultiThreadedEventLoopGroup.singleton, context: { context },
            respond: { request in
                if let cluster { return await cluster.respond(to: request) }
                return storage.state.withLock { Self.respond(to: request, &$0) }
            })
    }

    var environment: [String: String] {
        ["KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": "\(server.port)"]
    }
    var state: State { storage.state.withLock { $0 } }
    var publishedBundle: String? { state.configMap.data["ca.crt"] }

    func change(_ body: @Sendable (inout State) -> Void) { storage.state.withLock { body(&$0) } }

    /// Replaces the Secret's data, as an operator would.
    func setSecret(_ data: [String: String]) {
        change { $0.secret = Object(version: $0.secret.version + 1, data: data) }
    }

    static func secretData(bundle: String, key: String) -> [String: String] {
        ["ca.crt": bundle, "ca.key": key].mapValues { Data($0.utf8).base64EncodedString() }
    }

    /// Creates a token of a pod that the server accepts.
    func token(account: String, node: String?, pod: String = "pod-1", audience: String = "chunkd-issuer") -> String {
        let claim: String = node.map { #""node":{"name":"\#($0)"},"# } ?? ""
        let payload: String = Data(#"{"kubernetes.io":{\#(claim)"pod":{"uid":"\#(pod)"}}}"#.utf8)
            .base64EncodedString().replacing("+", with: "-").replacing("/", with: "_").replacing("=", with: "")
        let token: String = "e30.\(payload).signature-\(account)-\(audience)"
        let extra: String = node.map { #""authentication.kubernetes.io/node-name":["\#($0)"],"# } ?? ""
        change {
            $0.reviews[token] = """
                {"authenticated":true,"audiences":["\(audience)"],"user":{
                "username":"system:serviceaccount:chunkd:\(account)",
                "extra":{\(extra)"authentication.kubernetes.io/pod-name":["\(pod)"],
                "authentication.kubernetes.io/pod-uid":["\(pod)"]}}}
                """
        }
        return token
    }

    private static func respond(to request: ServerRequest, _ state: inout State) -> ServerResponse {
        guard request.field("authorization") == "Bearer " + state.issuerToken else {
            return .init(status: .unauthorized, text: #"{"message":"Unauthorized"}"#)
        }
        switch request.target {
        case "/apis/authentication.k8s.io/v1/tokenreviews":
            struct Review: Decodable {
                struct Spec: Decodable {
                    let token: String
                    let audiences: [String]
                }
                let spec: Spec
            }
            guard let review: Review = try? JSONDecoder().decode(Review.self, from: Data(request.body)),
                review.spec.audiences == ["chunkd-issuer"]
            else { return .init(status: .badRequest, text: "{}") }
            state.reviewCount += 1
            let status: String = state.reviews[review.spec.token] ?? #"{"user":{},"error":"bad \#(review.spec.token)"}"#
            return .init(status: .created, text: #"{"status":\#(status)}"#)
        case "/api/v1/namespaces/chunkd/secrets/ca":
            if request.method == "PATCH", let rival: [String: String] = state.rival {
                (state.secret, state.rival) = (Object(version: state.secret.version + 1, data: rival), nil)
            }
            return respond(to: request, object: &state.secret)
        case "/api/v1/namespaces/chunkd/configmaps/ca": return respond(to: request, object: &state.configMap)
        default: return .init(status: .notFound, text: "{}")
        }
    }

    private static func respond(to request: ServerRequest, object: inout Object) -> ServerResponse {
        if request.method == "PATCH" {
            guard request.field("content-type") == "application/merge-patch+json",
                let patch: KubernetesAPI.Object = try? JSONDecoder().decode(
                    KubernetesAPI.Object.self, from: Data(request.body))
            else { return .init(status: .badRequest, text: "{}") }
            guard patch.metadata.resourceVersion == "\(object.version)" else {
                return .init(status: .conflict, text: "{}")
            }
            object = Object(version: object.version + 1, data: object.data.merging(patch.data ?? [:]) { $1 })
        }
        let reply: KubernetesAPI.Object = KubernetesAPI.Object(
            metadata: .init(resourceVersion: "\(object.version)"), data: object.data.isEmpty ? nil : object.data)
        return .init(status: .ok, text: String(decoding: (try? JSONEncoder().encode(reply)) ?? Data(), as: UTF8.self))
    }
}
