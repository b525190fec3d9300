import Buckets
import OCISpec
import Testing

struct ObjectListingTests {
    private func page(_ keys: [String], _ more: String = "<IsTruncated>false</IsTruncated>") -> [UInt8] {
        let contents = keys.map { "<Contents><Key>\($0)</Key><ETag>&quot;e&#x22;</ETag><Size>3</Size></Contents>" }
        return Array(
            "<ListBucketResult xmlns=\"s3\"><KeyCount>1</KeyCount>\(more)\(contents.joined())</ListBucketResult>".utf8)
    }

    @Test func keysAreDecodedOnlyIfTheStoreHasEncodedThem() throws {
        var listing = ObjectListing(prefix: "p/")
        let more =
            "<IsTruncated>true</IsTruncated><EncodingType>url</EncodingType><NextContinuationToken>a+/=</NextContinuationToken>"
        #expect(try listing.add(page: page(["p/", "p/a+b%2B%C3%A9", "p/folder%2F"], more)) == "a+/=")
        #expect(try listing.add(page: page(["p/a+b%2B&amp;&lt;"])) == nil)
        #expect(listing.entries.map(\.key) == ["p/a b+é", "p/a+b%2B&<"])
        #expect(listing.entries.allSatisfy { $0.eTag == "\"e\"" && $0.size == 3 })
    }

    @Test func aListingThatMayLackObjectsIsRefused() {
        let pages = [
            page(["p/a"], "<IsTruncated>true</IsTruncated>"), page(["p/a"], ""), Array(page(["p/a"]).dropLast(5)),
            page(["q/a"]),
            page(["p/&bad;"]), Array("<html>Sign in</html>".utf8),
        ]
        for bytes in pages {
            var listing = ObjectListing(prefix: "p/")
            #expect(throws: OCISpecError.self) { try listing.add(page: bytes) }
        }
    }

    @Test func aDeeplyNestedPageIsRefused() throws {
        var listing = ObjectListing(prefix: "")
        let end = "<IsTruncated>false</IsTruncated>"
        let nested = String(repeating: "<a>", count: 200_000) + String(repeating: "</a>", count: 200_000)
        let error = #expect(throws: OCISpecError.self) { try listing.add(page: page(["a"], end + nested)) }
        #expect(error?.message.contains("nested") == true)
        let flat = String(repeating: "<a/><b x='1' /><!-- c --><?d?><e></e>", count: 100)
        #expect(try listing.add(page: page(["a"], end + flat)) == nil)
    }

    @Test func thePagesTogetherHaveALimit() {
        var listing = ObjectListing(prefix: "")
        // They are refused at their first bytes, which keeps the test short.
        let large = Array((String(repeating: "<a>", count: 100) + String(repeating: " ", count: 4_000_000)).utf8)
        let codes = (0..<34).map { _ in #expect(throws: OCISpecError.self) { try listing.add(page: large) }?.code }
        #expect(codes.firstIndex(of: .limitExceeded) == 33)
    }

    @Test func endlessPagesEnd() {
        var listing = ObjectListing(prefix: "")
        let empty = page([], "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>")
        let error = #expect(throws: OCISpecError.self) { for _ in 0..<1000 { _ = try listing.add(page: empty) } }
        #expect(error?.code == .limitExceeded)
    }
}
