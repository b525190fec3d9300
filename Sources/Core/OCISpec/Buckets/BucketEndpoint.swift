import ChunkCore

/// An S3 service: all regions of AWS, or one other store. Value type.
package struct BucketEndpoint: Hashable, Sendable, CustomStringConvertible {
    package static let aws: String = "https://s3.amazonaws.com"
    package static let form: String = "http(s)://HOST[:PORT], without credentials or a path"

    /// Nil for AWS, whose host depends on the bucket's region.
    private let origin: HTTPURL.Origin?
    /// Whether a store takes the bucket as a subdomain, which is written `https://*.HOST`.
    private let isVirtualHosted: Bool
    /// The region in the name of one of AWS's hosts.
    package private(set) var region: String?

    package init?(_ text: String) {
        isVirtualHosted = text.contains("://*.")
        guard text.utf8.count <= 300, let url = try? HTTPURL(text.replacing("://*.", with: "://")), url.target == "/"
        else { return nil }
        let host: String = url.origin.host
        let domain: String? = [".amazonaws.com", ".amazonaws.com.cn"].first { host.hasSuffix($0) }
        let service: Substring = domain.map { host.dropLast($0.count) } ?? ""
        let named = String(service.dropFirst(3))
        let isRegional: Bool = ["s3.", "s3-"].contains(service.prefix(3)) && Self.isAWSRegion(named)
        let isAWS: Bool = url.origin.scheme == .https && url.origin.port == 443 && (service == "s3" || isRegional)
        origin = isAWS ? nil : url.origin
        if isAWS, isRegional { region = named }
    }

    package var isAWS: Bool { origin == nil }

    /// The same for all spellings of one service.
    package var description: String { origin?.description ?? Self.aws }

    /// The host whose entry in `registries` has the TLS settings.
    package var settingsKey: String { String(description.drop { $0 != "/" }.dropFirst(2)) }

    /// The entry of an allowlist that is this service, and says how it addresses buckets.
    package func entry(in allowed: [BucketEndpoint]) -> BucketEndpoint? { allowed.first { $0.origin == origin } }

    /// Whether requests can be signed for this region. At AWS it becomes part of a host name.
    package func accepts(region: String) -> Bool {
        if isAWS { return Self.isAWSRegion(region) }
        return (1...64).contains(region.utf8.count)
            && region.utf8.allSatisfy { $0.isAlphanumeric || "-_.".utf8.contains($0) }
    }

    /// Such as `eu-west-1` or `us-gov-east-1`.
    private static func isAWSRegion(_ name: String) -> Bool {
        let parts: [Substring] = name.split(separator: "-", omittingEmptySubsequences: false)
        return (3...4).contains(parts.count) && name.utf8.count <= 32 && parts[0].count == 2
            && parts.allSatisfy { !$0.isEmpty && $0.utf8.allSatisfy(\.isLowerAlphanumeric) }
            && parts[parts.count - 1].utf8.allSatisfy(\.isDigit)
    }

    private static func awsHost(of service: String, in region: String) -> String {
        "\(service).\(region).amazonaws.com" + (region.hasPrefix("cn-") ? ".cn" : "")
    }

    /// The URL of an object, or of the bucket if `key` is empty. Nil if a part is invalid.
    package func url(bucket: String, key: String, region: String) -> HTTPURL? {
        guard BucketName.isBucket(bucket), accepts(region: region) else { return nil }
        // A wildcard certificate covers only one label.
        let isLabel: Bool = bucket.utf8.allSatisfy { $0.isLowerAlphanumeric || $0 == UInt8(ascii: "-") }
        let host: String = isAWS ? Self.awsHost(of: "s3", in: region) : settingsKey
        let scheme: String = (origin?.scheme ?? .https).rawValue
        let path: String = PercentEncoding.encode(key, keeping: "/")
        if isLabel, isAWS || isVirtualHosted { return try? HTTPURL("\(scheme)://\(bucket).\(host)/\(path)") }
        return try? HTTPURL("\(scheme)://\(host)/\(bucket)" + (key.isEmpty ? "" : "/" + path))
    }

    /// Where web identity tokens are exchanged. Other stores that support them do so at their own address.
    package func tokenService(region: String) -> HTTPURL? {
        if let origin { return HTTPURL(root: origin) }
        return accepts(region: region) ? try? HTTPURL("https://" + Self.awsHost(of: "sts", in: region)) : nil
    }
}
