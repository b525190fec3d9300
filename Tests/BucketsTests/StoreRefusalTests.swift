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
    }

    @Test func aMessageRepeatsNoToken() throws {
        let found = try error(400, "InvalidToken", "<Message>bad: TOKEN</Message><Token-0>TOKEN</Token-0>")
        #expect(found.message.contains("bad: [secret]") && !found.message.contains("TOKEN"))
    }
}
