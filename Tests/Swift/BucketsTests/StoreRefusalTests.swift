import OCISpec
import RegistryClient
import Testing

@testable import Buckets
@testable import HTTPTransfer

/// Statuses and codes are those of "Error responses" in the Amazon S3 API Reference.
struct StoreRefusalTests {
    private func error(_ status: Int, _ code: String, _ rest: String = "", headers: [String: String] = [:]) throws
        -> RegistryError
    {
        var refusal = StoreRefusal(.read, "'s3://b/k'", at: try #require(BucketEndpoint(BucketEndpoint.aws)))
        (refusal.region, refusal.secrets) = ("us-east-1", ["TOKEN"])
        let head = ResponseHead(status: status, headers: headers.map { ($0, $1) })
        return refusal.error(head, Array("<Error><Code>\(code)</Code>\(rest)</Error>".utf8))
    }

    @Test(arguments: [
        (503, "SlowDown", RegistryError.Code.rateLimited, "fewer requests"),
        (500, "InternalError", .serverError, "failed"),
        (403, "AccessDenied", .unauthorized, "s3:GetObject"), (403, "InvalidObjectState", .notFound, "is archived"),
        (400, "ExpiredToken", .unauthorized, "have expired"), (403, "RequestTimeTooSkewed", .unreachable, "clock"),
        (412, "PreconditionFailed", .notFound, "overwritten"), (404, "NoSuchBucket", .notFound, "does not exist"),
        (307, "TemporaryRedirect", .redirectRefused, "endpoint of its region"),
    ])
    func causes(status: Int, code: String, kind: RegistryError.Code, words: String) throws {
        let found = try error(status, code)
        #expect(found.code == kind && found.message.contains(words) && found.message.contains(code))
    }

    @Test func onlyARegionOfAWSIsFollowed() throws {
        #expect(
            try error(301, "PermanentRedirect", headers: ["x-amz-bucket-region": "eu-west-1"]).fault
                == .region("eu-west-1"))
        #expect(
            try error(400, "AuthorizationHeaderMalformed", "<Region>ap-south-1</Region>").fault == .region("ap-south-1")
        )
        #expect(try error(301, "PermanentRedirect", headers: ["x-amz-bucket-region": "evil.test/"]).fault == nil)
        let abroad = try error(301, "PermanentRedirect", headers: ["x-amz-bucket-region": "cn-north-1"])
        #expect(abroad.fault == nil && abroad.message.contains("cn-north-1"))
    }

    @Test func theDeniedActionAndThePolicyAreKept() throws {
        let (user, resource) = (String(repeating: "u", count: 300), String(repeating: "expired/", count: 100))
        let said = "User: \(user) is not authorized to perform: kms:Decrypt on resource: \(resource)"
        let found = try error(
            403, "AccessDenied", "<Message>\(said) with an explicit deny in a VPC endpoint policy</Message>")
        #expect(found.message.contains("kms:Decrypt is denied") && found.message.hasSuffix("VPC endpoint policy')"))
        #expect(!found.message.contains("s3:GetObject") && found.fault == nil && found.message.utf8.count < 700)
        #expect(try !error(403, "AllAccessDisabled").message.contains("permission"))
    }

    @Test(arguments: [("AccessDenied", true), ("InvalidIdentityToken", false), ("RegionDisabledException", false)])
    func onlyADenialIsBlamedOnTheTrustPolicy(code: String, isBlamed: Bool) throws {
        let refusal = StoreRefusal(.assumeRole, "the role", at: try #require(BucketEndpoint("https://sts.test")))
        let found = refusal.error(ResponseHead(status: 403, headers: []), Array("<Code>\(code)</Code>".utf8))
        #expect(found.message.contains("trust policy") == isBlamed && found.message.contains(code))
    }

    @Test func aMessageRepeatsNoToken() throws {
        let found = try error(400, "InvalidToken", "<Message>bad: TOKEN</Message><Token-0>TOKEN</Token-0>")
        #expect(found.message.contains("bad: [secret]") && !found.message.contains("TOKEN"))
    }
}
