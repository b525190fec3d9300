import OCISpec
import RegistryClient
import Testing

@testable import Buckets

struct BucketLocationTests {
    private static let link = "bucket.vpce-0a1b-4e5f.s3.us-east-2.vpce.amazonaws.com"
    private let role = ["AWS_ROLE_ARN": "models", "AWS_WEB_IDENTITY_TOKEN": "jwt"]

    /// The hosts of the bucket and of STS, for a volume with a role.
    private func hosts(
        _ volume: [String: String] = [:], entries: [String] = ["s3.amazonaws.com"], agent: [String: String] = [:],
        isPod: Bool = true
    ) throws -> [String] {
        let allowed = try entries.map { try #require(BucketEndpoint("https://" + $0)) }
        let location = try BucketLocation(
            BucketProfile(variables: role.merging(volume) { $1 }),
            in: BucketLocation.Cluster(allowed: allowed, agent: BucketProfile(variables: agent)), isExclusive: isPod)
        // The indexer must accept the endpoint under the same name, and build the same URL.
        let url = location.endpoint.url(bucket: "models", key: "k", region: location.region)
        let indexer = BucketEndpoint("\(location.endpoint)")?.entry(in: allowed)
        #expect(indexer?.description == location.endpoint.description)
        #expect(indexer?.url(bucket: "models", key: "k", region: location.region) == url)
        return [url?.origin.host, location.tokenService?.origin.host].compactMap { $0 }
    }

    private func refusal(_ body: () throws -> [String]) -> String {
        #expect(throws: RegistryError.self) { try body() }?.message ?? ""
    }

    /// The hosts are those that botocore resolves.
    @Test(arguments: [
        ("eu-west-1", "", "s3.eu-west-1.amazonaws.com", "sts.eu-west-1.amazonaws.com"),
        ("eu-west-1", "dual", "s3.dualstack.eu-west-1.amazonaws.com", "sts.eu-west-1.api.aws"),
        ("eu-west-1", "fips", "s3-fips.eu-west-1.amazonaws.com", "sts-fips.eu-west-1.amazonaws.com"),
        ("eu-west-1", "fips dual", "s3-fips.dualstack.eu-west-1.amazonaws.com", "sts-fips.eu-west-1.api.aws"),
        ("cn-north-1", "", "s3.cn-north-1.amazonaws.com.cn", "sts.cn-north-1.amazonaws.com.cn"),
        (
            "cn-north-1", "dual", "s3.dualstack.cn-north-1.amazonaws.com.cn",
            "sts.cn-north-1.api.amazonwebservices.com.cn"
        ),
        ("us-gov-west-1", "", "s3.us-gov-west-1.amazonaws.com", "sts.us-gov-west-1.amazonaws.com"),
        ("us-gov-west-1", "dual", "s3.dualstack.us-gov-west-1.amazonaws.com", "sts.us-gov-west-1.api.aws"),
        ("us-gov-west-1", "fips", "s3-fips.us-gov-west-1.amazonaws.com", "sts.us-gov-west-1.amazonaws.com"),
        (
            "us-gov-west-1", "fips dual", "s3-fips.dualstack.us-gov-west-1.amazonaws.com",
            "sts-fips.us-gov-west-1.api.aws"
        ),
        (
            "eusc-de-east-1", "dual", "s3.dualstack.eusc-de-east-1.amazonaws.eu",
            "sts.eusc-de-east-1.api.amazonwebservices.eu"
        ),
        ("us-iso-east-1", "dual", "s3.dualstack.us-iso-east-1.c2s.ic.gov", "sts.us-iso-east-1.api.aws.ic.gov"),
        ("us-isob-east-1", "dual", "s3.dualstack.us-isob-east-1.sc2s.sgov.gov", "sts.us-isob-east-1.api.aws.scloud"),
    ])
    func variants(region: String, variant: String, s3: String, sts: String) throws {
        let variables = [
            "AWS_REGION": region, "AWS_USE_FIPS_ENDPOINT": "\(variant.contains("fips"))",
            "AWS_USE_DUALSTACK_ENDPOINT": "\(variant.contains("dual"))",
        ]
        #expect(try hosts(variables) == ["models." + s3, sts])
        #expect(try hosts(agent: variables) == ["models." + s3, sts])
    }

    @Test func theRegionIsTheVolumesThenTheEntrysThenTheAgents() throws {
        let (entries, agent) = (["s3.eu-west-1.amazonaws.com"], ["AWS_REGION": "eu-north-1"])
        let (west, sts) = ("models.s3.eu-west-1.amazonaws.com", "sts.eu-west-1.amazonaws.com")
        #expect(try hosts(entries: entries) == [west, sts])
        #expect(try hosts(["AWS_ENDPOINT_URL": "https://s3.amazonaws.com"], entries: entries) == [west, sts])
        #expect(try hosts(entries: entries, agent: agent) == [west, "sts.eu-north-1.amazonaws.com"])
        #expect(
            try hosts(["AWS_REGION": "ap-south-1"], entries: entries) == ["models.s3.ap-south-1.amazonaws.com", sts])
    }

    @Test(arguments: [
        "s3.dualstack.us-east-2.amazonaws.com", "s3-fips.us-east-2.amazonaws.com", "s3-us-east-2.amazonaws.com", link,
        "s3-accelerate.amazonaws.com", "s3.us-east-2.amazonaws.com:8443",
    ])
    func aTokenNeverGoesToS3(host: String) throws {
        #expect(try hosts(["AWS_REGION": "us-east-2"], entries: [host]).last == "sts.us-east-2.amazonaws.com")
    }

    @Test func privateLinkAndOtherStoresKeepTheirHosts() throws {
        let sts = "vpce-1-2.sts.us-east-2.vpce.amazonaws.com"
        let agent = ["AWS_ENDPOINT_URL_STS": "https://" + sts, "AWS_USE_FIPS_ENDPOINT": "true"]
        #expect(try hosts(entries: [Self.link], agent: agent) == [Self.link, sts])
        for host in ["minio.test", "s3.minio.test", "s3-1.elb.us-east-2.amazonaws.com"] {
            #expect(try hosts(entries: [host], agent: agent) == [host, host])
        }
        #expect(refusal { try hosts(entries: ["storage.googleapis.com"]) }.contains("has no STS"))
    }

    @Test func aTokenStaysInItsPartition() throws {
        let (china, agent) = (["AWS_REGION": "cn-north-1"], ["AWS_REGION": "eu-west-1"])
        #expect(refusal { try hosts(china, agent: agent) }.contains("outside the cluster's partition aws"))
        #expect(refusal { try hosts(agent, entries: ["s3.us-gov-west-1.amazonaws.com"]) }.contains("aws-us-gov"))
        #expect(try hosts(china, agent: agent, isPod: false).last == "sts.cn-north-1.amazonaws.com.cn")
        #expect(refusal { try hosts(["AWS_ROLE_ARN": "arn:aws-cn:iam::1:role/r"]) }.contains("set the region"))
    }

    @Test func whatCannotBeHonoredIsNamed() {
        let fips = ["AWS_USE_FIPS_ENDPOINT": "true"]
        #expect(refusal { try hosts(fips, entries: ["minio.test"]) }.hasPrefix("AWS_USE_FIPS_ENDPOINT"))
        #expect(refusal { try hosts(fips, agent: ["AWS_REGION": "cn-north-1"]) }.hasPrefix("AWS_USE_FIPS_ENDPOINT"))
        #expect(refusal { try hosts(["AWS_USE_DUALSTACK_ENDPOINT": "1"]) }.hasPrefix("AWS_USE_DUALSTACK_ENDPOINT"))
        let ordinary = ["AWS_ENDPOINT_URL": "https://s3.us-east-2.amazonaws.com"]
        #expect(refusal { try hosts(ordinary, entries: ["s3-fips.us-east-2.amazonaws.com"]) }.contains("s3.endpoints"))
    }

    /// Records and objects' ids of release 0.5.0 have these names.
    @Test(arguments: [
        "s3.dualstack.us-east-2.amazonaws.com", "s3-fips.us-east-2.amazonaws.com", "s3.eusc-de-east-1.amazonaws.eu",
        "s3.us-iso-east-1.c2s.ic.gov", link,
    ])
    func aHostKeepsItsNameAndItsPartition(host: String) throws {
        let endpoint = try #require(BucketEndpoint("https://" + host))
        #expect("\(endpoint)" == "https://" + host && !endpoint.accepts(region: "cn-north-1"))
    }
}
