import ChunkCore

/// An S3 service: the regions of AWS, or one host. Value type.
package struct BucketEndpoint: Hashable, Sendable, CustomStringConvertible {
    package static let aws: String = "https://s3.amazonaws.com"
    package static let form: String = "http(s)://HOST[:PORT], without credentials or a path"

    /// As it was written.
    package let origin: HTTPURL.Origin
    /// Whether a store takes the bucket as a subdomain, which is written `https://*.HOST`.
    private let isVirtualHosted: Bool
    /// Whether the host is one of Amazon S3's, including those of PrivateLink.
    package let isAWS: Bool
    /// The region in the name of such a host.
    package let region: AWSRegion?
    /// Nil unless the host is replaced by that of the bucket's region.
    package let variant: AWSRegion.Variant?

    package init?(_ text: String) {
        isVirtualHosted = text.contains("://*.")
        guard text.utf8.count <= 300, let url = try? HTTPURL(text.replacing("://*.", with: "://")), url.target == "/"
        else { return nil }
        origin = url.origin
        let host: String = origin.host
        let domain: String = AWSRegion.Partition.all.map(\.domain).first { host.hasSuffix("." + $0) } ?? host
        let labels: [Substring] = host.dropLast(domain.count).split(separator: ".")
        // The names of load balancers, in the same domain, are chosen by their owners.
        isAWS = !labels.contains("elb") && labels.contains { $0 == "s3" || $0.hasPrefix("s3-") }
        let named: AWSRegion? = labels.compactMap { AWSRegion(String($0.trimmingPrefix("s3-"))) }.last
        region = isAWS ? named : nil
        let variants: [AWSRegion.Variant] = [[], .fips, .dualStack, [.fips, .dualStack]]
        let isLegacy: Bool =
            domain.hasPrefix("amazonaws.com") && (labels == ["s3"] || labels == named.map { ["s3-" + $0.name] })
        let found: AWSRegion.Variant? = isLegacy ? [] : variants.first { named?.s3Host($0) == host }
        variant = origin.scheme == .https && origin.port == 443 ? found : nil
    }

    /// Whether it stands for the ordinary hosts of all partitions. Any other is limited to its own partition.
    private var isGlobal: Bool { variant == [] && origin.host.contains(".amazonaws.com") }

    /// The same for all spellings of one service. It is part of stored records and of objects' ids.
    package var description: String { isGlobal ? Self.aws : origin.description }

    /// The host whose entry in `registries` has the TLS settings.
    package var settingsKey: String { String(description.drop { $0 != "/" }.dropFirst(2)) }

    /// This service as an allowlist permits it, which also says how it addresses buckets. An entry for the regions of AWS
    /// permits their FIPS and dual-stack hosts too.
    package func entry(in allowed: [BucketEndpoint]) -> BucketEndpoint? {
        guard let variant else { return allowed.first { $0.origin == origin } }
        let entry: BucketEndpoint? = allowed.first {
            $0.variant?.isSubset(of: variant) == true && ($0.isGlobal || $0.region?.partition == region?.partition)
        }
        return entry.map { region == nil ? $0 : self }
    }

    /// Whether requests can be signed for this region. At AWS it becomes part of a host name.
    package func accepts(region name: String) -> Bool {
        guard isAWS else {
            return (1...64).contains(name.utf8.count)
                && name.utf8.allSatisfy { $0.isAlphanumeric || "-_.".utf8.contains($0) }
        }
        guard let asked = AWSRegion(name) else { return false }
        guard let region, !isGlobal else { return true }
        // The description must tell the partition, since an object's id has no region then.
        return variant == nil ? asked == region : asked.partition == region.partition
    }

    /// The URL of an object, or of the bucket if `key` is empty. Nil if a part is invalid.
    package func url(bucket: String, key: String, region: String) -> HTTPURL? {
        guard BucketName.isBucket(bucket), accepts(region: region) else { return nil }
        // A wildcard certificate covers only one label.
        let isLabel: Bool = bucket.utf8.allSatisfy { $0.isLowerAlphanumeric || $0 == UInt8(ascii: "-") }
        let host: String = variant.flatMap { AWSRegion(region)?.s3Host($0) } ?? settingsKey
        let scheme: String = origin.scheme.rawValue
        let path: String = PercentEncoding.encode(key, keeping: "/")
        if isLabel, variant != nil || isVirtualHosted { return try? HTTPURL("\(scheme)://\(bucket).\(host)/\(path)") }
        return try? HTTPURL("\(scheme)://\(host)/\(bucket)" + (key.isEmpty ? "" : "/" + path))
    }
}
