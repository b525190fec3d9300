import CWebPage
import ControlAPI
import Glibc
import HTTPServing
import NIOCore
import Synchronization

/// Serves the page's files, and answers its queries from the agent. Thread-safe.
final class UISite: Sendable {
    /// A browser opens six connections.
    static var policy: ResponderPolicy {
        var policy = ResponderPolicy(maxConnections: 64, idle: .seconds(30), stall: .seconds(30))
        policy.headers = [
            ("cache-control", "no-store"), ("content-security-policy", contentPolicy),
            ("x-content-type-options", "nosniff"), ("referrer-policy", "no-referrer"),
            ("cross-origin-resource-policy", "same-origin"), ("allow", "GET"),
        ]
        return policy
    }

    /// With Trusted Types and no policy, the browser refuses to parse any string as HTML or script.
    private static let contentPolicy: String = """
        default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
        form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'
        """

    private static let maxTraces: Int = 64
    private static let mediaTypes: [Substring: String] = [
        "html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml",
    ]

    private let access: UIAccess
    private let client: ControlClient
    private let lastUse: Mutex<ContinuousClock.Instant> = Mutex(.now)

    init(token: String, client: ControlClient) {
        access = UIAccess(token: token)
        self.client = client
    }

    /// Time since the last request with the token, so that other users cannot keep the command running.
    var idleTime: Duration { ContinuousClock.now - lastUse.withLock { $0 } }

    func listen(on port: UInt16) async throws -> HTTPServer {
        do {
            return try await HTTPServer.start(
                host: "127.0.0.1", port: Int(port), group: EventLoops.control, policy: Self.policy, respond: respond)
        } catch {
            let reason: String = (error as? IOError).map { String(cString: strerror($0.errnoCode)) } ?? "\(error)"
            throw ToolError(
                "system", "cannot listen on 127.0.0.1:\(port): \(reason)",
                hint: "choose another port with --port; 0 picks a free one")
        }
    }

    private func respond(to request: ServerRequest) async -> ServerResponse {
        let decision: UIAccess.Decision = access.decide(
            method: request.method, target: request.target, host: request.field("host") ?? "",
            authorization: request.field("authorization") ?? "")
        switch decision {
        case .refuse(let status, let reason): return .failure(status, reason)
        case .file(let name):
            guard let text: UnsafePointer<CChar> = chunkd_page_file(name),
                let type: String = Self.mediaTypes[name.split(separator: ".").last ?? ""]
            else { return .failure(404, "not found") }
            return ServerResponse(200, type: type + "; charset=utf-8", content: Array(String(cString: text).utf8))
        case .query(let query):
            lastUse.withLock { $0 = .now }
            do throws(ControlError) { return ServerResponse(200, content: try await answer(query)) } catch {
                guard error.code == .notFound else { return .failure(502, error.message, hint: error.hint) }
                return .failure(502, "chunkd is too old for the cluster view", hint: "upgrade and restart it")
            }
        }
    }

    private func answer(_ query: UIAccess.Query) async throws(ControlError) -> [UInt8] {
        switch query {
        case .cluster: return try ControlJSON.encode(try await client.cluster())
        case .residency: return try ControlJSON.encode(try await client.residency())
        case .faults: return try ControlJSON.encode(try await client.faults())
        case .events: return try ControlJSON.encode(try await client.events(EventsRequest()))
        case .spans: return try ControlJSON.encode(try await client.spans(SpansRequest(slowest: Self.maxTraces)))
        }
    }
}

extension ServerResponse {
    fileprivate init(_ status: Int, type: String = "application/json", content: [UInt8]) {
        self.init(status, headers: [("content-type", type)], body: .bytes(content))
        if status == 401 { headers.append(("www-authenticate", "Bearer")) }
    }

    fileprivate static func failure(_ status: Int, _ message: String, hint: String = "") -> ServerResponse {
        ServerResponse(status, content: (try? ControlJSON.encode(["message": message, "hint": hint])) ?? [])
    }
}
