import OCISpec
import Testing

@testable import Buckets

/// The examples of "Authenticating Requests (AWS Signature Version 4)" in the Amazon S3 API Reference.
struct RequestSignerTests {
    private let signer = RequestSigner(
        AccessKey(id: "AKIAIOSFODNN7EXAMPLE", secret: "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"), region: "us-east-1",
        unixSeconds: 1_369_353_600)

    private func url(_ path: String) throws -> HTTPURL { try HTTPURL("https://examplebucket.s3.amazonaws.com" + path) }

    @Test func aRangeOfAnObject() throws {
        let headers = signer.headers("GET", try url("/test.txt"), query: [], [("range", "bytes=0-9")])
        #expect(
            headers.last?.value
                == "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"
                + "SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,"
                + "Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41")
    }

    @Test func queries() throws {
        let listing = signer.headers("GET", try url("/"), query: [("prefix", "J"), ("max-keys", "2")], [])
        #expect(listing.last?.value.suffix(64) == "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7")
        let lifecycle = signer.headers("GET", try url("/"), query: [("lifecycle", "")], [])
        #expect(lifecycle.last?.value.suffix(64) == "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543")
    }

    @Test func aPresignedURL() throws {
        #expect(
            RequestSigner.query(signer.presigned(try url("/test.txt"), seconds: 86400))
                == "X-Amz-Algorithm=AWS4-HMAC-SHA256"
                + "&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request"
                + "&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400"
                + "&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
                + "&X-Amz-SignedHeaders=host")
    }
}
