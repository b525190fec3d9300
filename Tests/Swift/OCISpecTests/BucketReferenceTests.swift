import OCISpec
import Testing

struct BucketReferenceTests {
    @Test(arguments: [
        ("s3://bucket", "s3://bucket", ""), ("s3://bucket/", "s3://bucket", ""),
        ("s3://bucket/a/b/", "s3://bucket/a/b", "a/b"),
        ("s3://Old_Bucket/a b+é", "s3://Old_Bucket/a%20b+%C3%A9", "a b+é"),
        ("s3://bucket/100%", "s3://bucket/100%25", "100%"),
        ("s3://bucket/v@1:x,y", "s3://bucket/v%401%3Ax%2Cy", "v@1:x,y"),
        ("s3://bucket/a?include=*.json", "s3://bucket/a?include=*.json", "a"),
    ])
    func spellings(typed: String, canonical: String, prefix: String) throws {
        let reference = try Reference(typed)
        #expect(reference.canonical == canonical)
        #expect(try Reference(canonical) == reference)
        #expect(BucketName(reference)?.prefix == prefix)
    }

    @Test(arguments: [
        "s3://", "s3://ab", "s3://key:secret@bucket/a", "s3://bucket//a", "s3://bucket/../a", "s3://bucket/a%0A",
        "s3://bucket/a@sha256:1", "s3://bucket/a?layout=hub-cache",
        "s3://bucket/" + String(repeating: "é/", count: 100) + "a",
    ])
    func invalidReferences(text: String) {
        let error = #expect(throws: OCISpecError.self) { try Reference(text) }
        #expect(error?.message.contains("secret") == false)
    }

    @Test func patternsKeepTheCaseOfPrefixes() {
        #expect(RepositoryPattern("s3://bucket/Team/*")?.matches("s3://bucket/Team/model") == true)
        #expect(RepositoryPattern.covering("s3://bucket/Team/").contains { $0.matches("s3://bucket/Team/model") })
    }

    @Test(arguments: [
        ("https://s3.amazonaws.com", "models", "eu-west-1", "https://models.s3.eu-west-1.amazonaws.com/a%20b/c%2B"),
        (
            "https://s3-us-west-2.amazonaws.com/", "my.models", "us-west-2",
            "https://s3.us-west-2.amazonaws.com/my.models/a%20b/c%2B"
        ),
        (
            "https://s3.amazonaws.com", "models", "cn-north-1",
            "https://models.s3.cn-north-1.amazonaws.com.cn/a%20b/c%2B"
        ),
        ("https://s3.amazonaws.com", "models", "x.evil.test/", nil),
        ("https://s3.amazonaws.com", "models", "compute-1", nil),
        ("https://storage.googleapis.com", "models", "auto", "https://storage.googleapis.com/models/a%20b/c%2B"),
        ("http://*.store.test:9000", "models", "default", "http://models.store.test:9000/a%20b/c%2B"),
    ])
    func addresses(endpoint: String, bucket: String, region: String, url: String?) throws {
        #expect(
            try #require(BucketEndpoint(endpoint)).url(bucket: bucket, key: "a b/c+", region: region)?.description
                == url)
    }

    @Test(arguments: [
        ("https://s3.eu-west-1.amazonaws.com", true), ("https://STORE.test:443/", true), ("http://store.test", false),
        ("http://s3.amazonaws.com", false), ("https://ec2-1-2-3-4.compute-1.amazonaws.com", false),
        ("https://s3.evil.amazonaws.com", false), ("https://s3.amazonaws.com.evil.test", false),
        ("https://a.store.test", false),
    ])
    func allowlists(endpoint: String, isAllowed: Bool) throws {
        let allowed = [BucketEndpoint.aws, "https://store.test"].compactMap { BucketEndpoint($0) }
        #expect((try #require(BucketEndpoint(endpoint)).entry(in: allowed) != nil) == isAllowed)
    }

    @Test func theKeysOfKServesSecrets() {
        let profile = BucketProfile(variables: [
            "awsAccessKeyID": "id\n", "awsSecretAccessKey": "secret", "S3_ENDPOINT": "minio:9000", "S3_USE_HTTPS": "0",
            "AWS_DEFAULT_REGION": "r", "AWS_SESSION_TOKEN": " ", "other": "x",
        ])
        #expect(
            profile.variables == [
                "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret",
                "AWS_ENDPOINT_URL_S3": "http://minio:9000", "AWS_REGION": "r",
            ])
        #expect(profile.problem == nil && !"\(profile)".contains("secret"))
        let injected = BucketProfile(variables: profile.variables.merging(["AWS_SESSION_TOKEN": "a\r\nb: c"]) { $1 })
        #expect(injected.problem?.hasPrefix("AWS_SESSION_TOKEN contains") == true)
    }
}
