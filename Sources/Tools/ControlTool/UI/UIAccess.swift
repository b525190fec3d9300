/// Decides what a request to `chunkctl ui` gets: docs/operate/monitoring.md, "Web page". A pure value.
package struct UIAccess: Sendable {
    /// The only calls that the page can make to the agent. None takes input from the browser.
    package enum Query: String, CaseIterable, Sendable {
        case cluster, residency, faults, events, spans
    }

    package enum Decision: Equatable, Sendable {
        /// A file of the page. Files hold no data, so they need no token.
        case file(String)
        case query(Query)
        case refuse(status: Int, reason: String)
    }

    private let authorization: [UInt8]

    package init(token: String) { authorization = Array("Bearer \(token)".utf8) }

    /// The server limits a request's head to 16 KiB (`RequestFlowLimits.headBytes`).
    package func decide(method: String, target: String, host: String, authorization: String) -> Decision {
        guard Self.isLoopback(host) else {
            return .refuse(status: 403, reason: "open this page at 127.0.0.1 or localhost")
        }
        guard method == "GET" else { return .refuse(status: 405, reason: "only GET is allowed") }
        let path: Substring = target.prefix { $0 != "?" }
        guard path.hasPrefix("/api/") else { return .file(path == "/" ? "index.html" : String(path.dropFirst())) }
        guard isAuthorized(authorization) else {
            return .refuse(status: 401, reason: "open the full URL that chunkctl ui printed, including its token")
        }
        return Query(rawValue: String(path.dropFirst("/api/".count))).map(Decision.query)
            ?? .refuse(status: 404, reason: "not found")
    }

    /// Rejects DNS rebinding. Any port is accepted, because a forwarded port need not equal the server's.
    private static func isLoopback(_ host: String) -> Bool {
        ["127.0.0.1", "localhost", "[::1]"].contains { name in
            host == name || (host.hasPrefix(name + ":") && UInt16(host.dropFirst(name.count + 1)) != nil)
        }
    }

    /// Compares in constant time.
    private func isAuthorized(_ given: String) -> Bool {
        var difference: UInt8 = given.utf8.count == authorization.count ? 0 : 1
        for (found, expected) in zip(given.utf8, authorization) { difference |= found ^ expected }
        return difference == 0
    }
}
