import FoundationEssentials

/// A service account token that the kubelet projects into a pod and rotates.
struct BoundToken {
    /// The `kubernetes.io` claim.
    struct Binding: Decodable {
        struct Object: Decodable {
            let name: String?
            let uid: String?
        }

        let node: Object?
        let pod: Object?
    }

    let text: String

    /// Blocks on file I/O.
    static func read(_ path: String) throws(IssuerError) -> BoundToken {
        var bytes: [UInt8] = try SmallFile.read(path, limit: IssuerProtocol.maxTokenBytes)
        while let last: UInt8 = bytes.last, last <= 32 { bytes.removeLast() }
        let text: String = String(decoding: bytes, as: UTF8.self)
        guard IssuerProtocol.isToken(text) else { throw IssuerError(.malformed, "\(path) does not contain a token") }
        return BoundToken(text: text)
    }

    /// The objects that the token claims to be bound to. The signature is not verified, so this only tells a client
    /// which name to expect. The issuer never uses it.
    var binding: Binding? {
        struct Claims: Decodable {
            enum CodingKeys: String, CodingKey { case binding = "kubernetes.io" }
            let binding: Binding
        }
        let parts: [Substring] = text.split(separator: ".", omittingEmptySubsequences: false)
        guard parts.count == 3 else { return nil }
        // The payload is base64url without padding (RFC 7515, section 2).
        var payload: String = String(parts[1].map { $0 == "-" ? "+" : $0 == "_" ? "/" : $0 })
        payload += String(repeating: "=", count: (4 - payload.utf8.count % 4) % 4)
        return Data(base64Encoded: payload).flatMap { try? JSONDecoder().decode(Claims.self, from: $0).binding }
    }
}
