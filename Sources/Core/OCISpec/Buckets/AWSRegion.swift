import ChunkCore

/// A region of AWS, and the hosts of its services. The names follow botocore's `partitions.json` and endpoint rules.
/// Value type.
package struct AWSRegion: Hashable, Sendable {
    /// A group of regions with its own accounts and buckets.
    package struct Partition: Hashable, Sendable {
        /// As in an ARN.
        package let name: String
        fileprivate let regionPrefix: String
        let domain: String
        fileprivate let dualStackDomain: String

        private init(_ name: String, _ regionPrefix: String, _ domain: String, _ dualStackDomain: String) {
            (self.name, self.regionPrefix) = (name, regionPrefix)
            (self.domain, self.dualStackDomain) = (domain, dualStackDomain)
        }

        /// Has every region that no other partition has.
        fileprivate static let standard = Partition("aws", "", "amazonaws.com", "api.aws")
        static let all: [Partition] = [
            Partition("aws-cn", "cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
            Partition("aws-us-gov", "us-gov-", "amazonaws.com", "api.aws"),
            Partition("aws-eusc", "eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
            Partition("aws-iso", "us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
            Partition("aws-iso-b", "us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
            Partition("aws-iso-e", "eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
            Partition("aws-iso-f", "us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"), standard,
        ]
    }

    /// Selects among the hosts that a service has in each region.
    package struct Variant: OptionSet, Hashable, Sendable {
        package static let fips = Variant(rawValue: 1)
        package static let dualStack = Variant(rawValue: 2)

        package let rawValue: UInt8

        package init(rawValue: UInt8) { self.rawValue = rawValue }
    }

    package let name: String

    /// Accepts names such as `eu-west-1`, `us-gov-east-1` and `eusc-de-east-1`.
    package init?(_ name: String) {
        let parts: [Substring] = name.split(separator: "-", omittingEmptySubsequences: false)
        guard (3...4).contains(parts.count), name.utf8.count <= 32, parts[0] == "eusc" || parts[0].count == 2,
            parts[0] != "s3", parts.allSatisfy({ !$0.isEmpty && $0.utf8.allSatisfy(\.isLowerAlphanumeric) }),
            parts[parts.count - 1].utf8.allSatisfy(\.isDigit)
        else { return nil }
        self.name = name
    }

    package var partition: Partition { Partition.all.first { name.hasPrefix($0.regionPrefix) } ?? .standard }

    package func supports(_ variant: Variant) -> Bool { !variant.contains(.fips) || partition.name != "aws-cn" }

    package func s3Host(_ variant: Variant) -> String {
        (variant.contains(.fips) ? "s3-fips" : "s3") + (variant.contains(.dualStack) ? ".dualstack" : "")
            + ".\(name).\(partition.domain)"
    }

    package func stsHost(_ variant: Variant) -> String {
        // GovCloud's ordinary hosts are FIPS ones.
        let isFIPS: Bool = variant.contains(.fips) && (variant != .fips || partition.name != "aws-us-gov")
        let domain: String = variant.contains(.dualStack) ? partition.dualStackDomain : partition.domain
        return "\(isFIPS ? "sts-fips" : "sts").\(name).\(domain)"
    }
}
