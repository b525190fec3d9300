import ChunkCore
import OCISpec
import RegistryClient

@testable import Buckets
@testable import HTTPTransfer

/// A store's listing or error. The first line is also the value of every header field.
@Sendable func fuzzBucketResponse(_ bytes: [UInt8]) {
    var listing = ObjectListing(prefix: "p/")
    _ = try? listing.add(page: bytes)
    require(listing.entries.allSatisfy { $0.key.utf8.starts(with: "p/".utf8) }, "a key outside the prefix")
    let line = String(decoding: bytes.prefix { $0 != 10 }, as: UTF8.self)
    let names = ["ETag", "Date", "x-amz-bucket-region", "x-amz-checksum-crc32", "x-goog-hash", "x-amz-version-id"]
    let head = ResponseHead(status: 400, headers: names.map { ($0, line) })
    _ = StoredChecksum.stated(in: head)
    require(ObjectVersion(head)?.eTag.utf8.contains { $0 < 32 } != true, "a control character in a header field")
    guard let endpoint = BucketEndpoint(BucketEndpoint.aws) else { return }
    var refusal = StoreRefusal(.read, "'s3://b/k'", at: endpoint)
    refusal.region = "us-east-1"
    let error = refusal.error(head, bytes)
    require(!error.message.utf8.contains { $0 < 32 }, "a control character in a message")
    if case .region(let region)? = error.fault {
        let host = endpoint.url(bucket: "bucket", key: "", region: region)?.origin.host
        require(host?.hasPrefix("bucket.s3.\(region).amazonaws.com") != false, "a region leads to another host")
        require(!region.contains("."), "a region with several labels")
    }
}

/// A reference, an endpoint, a key and a region on four lines, and all of it as a profile's file.
@Sendable func fuzzBucketText(_ bytes: [UInt8]) {
    _ = AWSConfigFile(String(decoding: bytes, as: UTF8.self))
    let lines = bytes.split(separator: 10).map { String(decoding: $0, as: UTF8.self) } + ["", "", "", ""]
    guard let reference = try? Reference("s3://" + lines[0]) else { return }
    require((try? Reference(reference.canonical)) == reference, "a reference changes")
    require(!reference.canonical.utf8.contains { $0 <= 32 || $0 == UInt8(ascii: ",") }, "a separator in a reference")
    guard let name = BucketName(reference) else { return require(false, "a reference without its bucket") }
    guard let endpoint = BucketEndpoint(lines[1]) else { return }
    require(BucketEndpoint("\(endpoint)")?.description == "\(endpoint)", "an endpoint changes")
    guard let url = endpoint.url(bucket: name.bucket, key: lines[2], region: lines[3]) else { return }
    require(url.path == url.target, "a key changes its URL")
    let regional = endpoint.variant.flatMap { AWSRegion(lines[3])?.s3Host($0) }
    require(url.origin.description.hasSuffix(regional ?? endpoint.settingsKey), "a request for another host")
}

/// A node's query to the indexer, and the indexer's answer.
@Sendable func fuzzObjectQuery(_ bytes: [UInt8]) {
    for state in (try? OCIJSON.decode(ObjectProtocol.Answer.self, from: bytes))?.objects ?? [] {
        _ = state.attestation.map { LayerAttestation(decoding: Array($0.utf8)) }
    }
    guard let allowed = BucketEndpoint("https://store.test") else { return }
    for order in (try? OCIJSON.decode(ObjectProtocol.Query.self, from: bytes))?.orders ?? [] {
        guard let call = try? order.call(allowed: [allowed]) else { continue }
        require("\(call.url.origin)" == "https://store.test", "the indexer contacts another host")
        var verifier = order.checksum.flatMap(ChecksumVerifier.init)
        bytes.withUnsafeBytes { verifier?.update($0) }
    }
}
