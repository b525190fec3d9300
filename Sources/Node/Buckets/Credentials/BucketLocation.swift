import OCISpec
import RegistryClient

/// Where the requests of a profile go: its store, the region to begin with, and its STS. Value type.
///
/// What a profile leaves open comes from `s3.endpoints`, and at AWS then from the agent's own variables.
struct BucketLocation: Sendable {
    /// What the operator has configured.
    struct Cluster: Sendable {
        /// `s3.endpoints`.
        let allowed: [BucketEndpoint]
        /// The agent's variables. Its credentials are not used here.
        let agent: BucketProfile

        fileprivate var agentRegion: AWSRegion? { agent[.region].flatMap { AWSRegion($0) } }

        /// Nil if `s3.endpoints` is empty and the profile names none.
        func endpoint(of profile: BucketProfile) -> BucketEndpoint? {
            guard let text: String = profile[.endpoint] else { return allowed.first }
            return BucketEndpoint(text).map { $0.entry(in: allowed) ?? $0 }
        }
    }

    let endpoint: BucketEndpoint
    let region: String
    /// Nil unless the profile has a web identity to exchange.
    let tokenService: BucketEndpoint?

    /// - Parameter isExclusive: whether the profile is a pod's.
    init(_ profile: BucketProfile, in cluster: Cluster, isExclusive: Bool) throws(RegistryError) {
        if let problem: String = profile.problem { throw RegistryError(.configuration, problem) }
        guard let store: BucketEndpoint = cluster.endpoint(of: profile) else {
            throw RegistryError(.configuration, "there is no S3 endpoint, since s3.endpoints is empty")
        }
        let ownService: BucketEndpoint? = profile[.tokenService].flatMap { BucketEndpoint($0) }
        let hosts: [BucketEndpoint] = [store, ownService].compactMap { $0 }
        if isExclusive, let other: BucketEndpoint = hosts.first(where: { $0.entry(in: cluster.allowed) == nil }) {
            throw RegistryError(
                .configuration, "volumes may not use \(other): the cluster's operator must add it to s3.endpoints")
        }
        let named: AWSRegion? = profile[.endpoint].flatMap { BucketEndpoint($0)?.region }
        let fixed: AWSRegion? = store.variant == nil ? store.region : nil
        let usual: AWSRegion? = store.isAWS ? store.region ?? cluster.agentRegion : nil
        region = (named ?? fixed)?.name ?? profile[.region] ?? usual?.name ?? "us-east-1"
        guard store.accepts(region: region) else {
            throw RegistryError(.configuration, "\(OCISpecError.quote(region)) is not a region of \(store)")
        }
        let variant: AWSRegion.Variant = profile.variant.union(cluster.agent.variant)
        endpoint = try Self.host(of: store, in: region, variant, isRequired: !profile.variant.isEmpty)
        guard profile[.accessKeyID] == nil, let role: String = profile[.role] else {
            tokenService = nil
            return
        }
        let agentService: BucketEndpoint? = cluster.agent[.tokenService].flatMap { BucketEndpoint($0) }
        let service: BucketEndpoint = ownService ?? (store.isAWS ? agentService : nil) ?? store
        guard service.origin.host != "storage.googleapis.com" else {
            throw RegistryError(.configuration, "\(service) has no STS for a role: use HMAC keys")
        }
        // Amazon S3 must never get the token. Other stores that have an STS serve it at their own address.
        tokenService =
            service.isAWS ? try Self.sts(for: role, region, variant, cluster, isExclusive: isExclusive) : service
    }

    /// - Parameter isRequired: false if only the agent asks for the variant, which other stores then need not have.
    private static func host(
        of store: BucketEndpoint, in name: String, _ wanted: AWSRegion.Variant, isRequired: Bool
    ) throws(RegistryError) -> BucketEndpoint {
        if wanted.isSubset(of: store.variant ?? []) || store.variant == nil && !isRequired { return store }
        guard let own: AWSRegion.Variant = store.variant, let region = AWSRegion(name), region.supports(wanted),
            let found = BucketEndpoint("https://" + region.s3Host(own.union(wanted)))
        else {
            let setting: BucketProfile.Field = wanted.contains(.fips) ? .usesFIPS : .usesDualStack
            let place: String = store.variant == nil ? "the endpoint \(store)" : "the region \(name)"
            throw RegistryError(.configuration, "\(setting.rawValue) cannot be combined with \(place)")
        }
        return found
    }

    /// Prefers the cluster's region to the bucket's, since a private VPC reaches only its own STS.
    private static func sts(
        for role: String, _ name: String, _ variant: AWSRegion.Variant, _ cluster: Cluster, isExclusive: Bool
    ) throws(RegistryError) -> BucketEndpoint {
        let known: [AWSRegion] = ([cluster.agentRegion] + cluster.allowed.map(\.region)).compactMap { $0 }
        guard let asked = AWSRegion(name) else {
            throw RegistryError(.configuration, "\(OCISpecError.quote(name)) is not a region of AWS")
        }
        let region: AWSRegion? = known.first { $0.partition == asked.partition }
        if region == nil, isExclusive, let own: AWSRegion = known.first {
            throw RegistryError(
                .configuration,
                "the pod's token may not go to \(name), which is outside the cluster's partition \(own.partition.name)")
        }
        let arn: [Substring] = role.split(separator: ":")
        if arn.count > 2, arn[0] == "arn", arn[1] != asked.partition.name {
            throw RegistryError(
                .configuration,
                "the role is in the partition \(OCISpecError.quote(arn[1])), but \(name) is not: set the region")
        }
        guard let found = BucketEndpoint("https://" + (region ?? asked).stsHost(variant)) else {
            throw RegistryError(.configuration, "the region \(name) has no STS")
        }
        return found
    }
}
