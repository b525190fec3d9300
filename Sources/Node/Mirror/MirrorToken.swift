import HTTPServing

/// Asks containerd for a pull's credentials without requiring any: docs/internals/formats/containerd.md, "Credentials".
///
/// After a Basic challenge, a pull that has none leaves the mirror. After a Bearer challenge it fetches a token in any
/// case. The token is the Basic credentials of that request, so nothing is stored and it grants nothing.
enum MirrorToken {
    /// An empty user and password. Podman sends them too.
    static let noCredentials: String = "Basic Og=="
    /// Limit of a request's body. containerd first posts the credentials as a form, and uses GET after a 405.
    static let maxBodyBytes: Int = 32 << 10

    private static let path: String = "/token"
    private static let basic: String = "Basic "
    private static let bearer: String = "Bearer "

    /// The value of `WWW-Authenticate` for a caller. Nil if it has sent credentials, or said that it has none.
    static func challenge(for call: ServerRequest) -> String? {
        guard call.field("authorization") == nil, let host = call.field("host"), isPlain(host, besides: ".-:[]") else {
            return nil
        }
        return "Bearer realm=\"http://\(host)\(path)\",service=\"chunkd\""
    }

    /// Nil unless the call asks for a token.
    static func answer(to call: ServerRequest) -> ServerResponse? {
        guard call.method == "GET", call.target.prefix(while: { $0 != "?" }) == path else { return nil }
        let value: String = call.field("authorization") ?? noCredentials
        let token = String(value.dropFirst(basic.count))
        guard value.hasPrefix(basic), isPlain(token, besides: "+/=") else { return nil }
        return ServerResponse(
            200, headers: [("Content-Type", "application/json"), ("Cache-Control", "no-store")],
            body: .bytes(Array(#"{"token":"\#(token)"}"#.utf8)))
    }

    /// The caller's credentials as a Basic `Authorization`; nil if it has sent none.
    static func authorization(of call: ServerRequest) -> String? {
        guard let value = call.field("authorization") else { return nil }
        let plain: String = value.hasPrefix(bearer) ? basic + value.dropFirst(bearer.count) : value
        return plain == noCredentials ? nil : plain
    }

    private static func isPlain(_ text: String, besides others: String) -> Bool {
        !text.isEmpty && text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || others.contains($0)) }
    }
}
