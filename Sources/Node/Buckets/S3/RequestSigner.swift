import COpenSSL
import ChunkCore
import Integrity
import LinuxSystem
import OCISpec

/// An access key. Its description shows no secret.
struct AccessKey: Equatable, Sendable, CustomStringConvertible {
    let id: String
    let secret: String
    var sessionToken: String?

    var description: String { "access key" }
}

/// AWS Signature Version 4, for requests to S3 without a body. Value type.
struct RequestSigner {
    typealias Fields = [(name: String, value: String)]

    private static let algorithm: String = "AWS4-HMAC-SHA256"

    private let key: AccessKey
    private let time: String
    private let scope: [String]

    init(_ key: AccessKey, region: String, unixSeconds: Double = WallClock.seconds) {
        self.key = key
        time = UTCTime.text(unixSeconds: unixSeconds).filter { $0 != "-" && $0 != ":" }
        scope = [String(time.prefix(8)), region, "s3", "aws4_request"]
    }

    /// The canonical query string, which is also the one that is sent.
    static func query(_ fields: Fields) -> String {
        fields.map { (PercentEncoding.encode($0.name), PercentEncoding.encode($0.value)) }.sorted { $0 < $1 }
            .map { "\($0)=\($1)" }.joined(separator: "&")
    }

    /// Returns `headers`, which have lower-case names, and those that sign the request.
    /// - Parameter url: without its query.
    func headers(_ method: String, _ url: HTTPURL, query: Fields, _ headers: Fields) -> Fields {
        let payload: String = SHA256.hash([]).hex
        var all: Fields = headers + [("x-amz-content-sha256", payload), ("x-amz-date", time)]
        if let token: String = key.sessionToken { all.append(("x-amz-security-token", token)) }
        let (names, signature): (String, String) = sign(method, url, query, all, payload: payload)
        let fields: String = "Credential=\(credential),SignedHeaders=\(names),Signature=\(signature)"
        return all + [("Authorization", "\(Self.algorithm) \(fields)")]
    }

    /// The query with which anyone can GET the URL for `seconds`.
    func presigned(_ url: HTTPURL, seconds: Int) -> Fields {
        var query: Fields = [
            ("X-Amz-Algorithm", Self.algorithm), ("X-Amz-Credential", credential), ("X-Amz-Date", time),
            ("X-Amz-Expires", "\(seconds)"), ("X-Amz-SignedHeaders", "host"),
        ]
        if let token: String = key.sessionToken { query.append(("X-Amz-Security-Token", token)) }
        return query + [("X-Amz-Signature", sign("GET", url, query, [], payload: "UNSIGNED-PAYLOAD").signature)]
    }

    private var credential: String { ([key.id] + scope).joined(separator: "/") }

    private func sign(
        _ method: String, _ url: HTTPURL, _ query: Fields, _ headers: Fields, payload: String
    ) -> (names: String, signature: String) {
        let host = String(url.origin.description.drop { $0 != "/" }.dropFirst(2))
        let signed: Fields = (headers + [("host", host)]).sorted { $0.name < $1.name }
        let names: String = signed.map(\.name).joined(separator: ";")
        let lines: String = signed.map { "\($0.name):\($0.value)\n" }.joined()
        let request: String = [method, String(url.path), Self.query(query), lines, names, payload].joined(
            separator: "\n")
        let text: [String] = [Self.algorithm, time, scope.joined(separator: "/"), SHA256.hash(Array(request.utf8)).hex]
        let steps: [String] = scope + [text.joined(separator: "\n")]
        return (names, Hex.text(steps.reduce(Array("AWS4\(key.secret)".utf8), Self.hmac)))
    }

    private static func hmac(key: [UInt8], message: String) -> [UInt8] {
        var code = [UInt8](repeating: 0, count: Digest.byteCount)
        let bytes: [UInt8] = Array(message.utf8)
        // A failure leaves zeros, which the store refuses.
        HMAC(EVP_sha256(), key, Int32(key.count), bytes, bytes.count, &code, nil)
        return code
    }
}
