import ChunkCore
import FoundationEssentials
import OCISpec
import Testing

@Suite struct HubListingTests {
    static func lfs(_ path: String, size: String = "1", oid: String = String(repeating: "b", count: 64)) -> String {
        #"{"type":"file","path":"\#(path)","size":\#(size),"lfs":{"oid":"\#(oid)"}}"#
    }

    static func git(_ path: String, size: Int = 1, oid: String = String(repeating: "a", count: 40)) -> String {
        #"{"type":"file","path":"\#(path)","size":\#(size),"oid":"\#(oid)"}"#
    }

    func listing(_ entries: [String]) throws -> HubListing {
        var listing = HubListing()
        let json = Data("[\(entries.joined(separator: ","))]".utf8)
        try listing.add(page: try JSONDecoder().decode([HubListing.Entry].self, from: json))
        return listing
    }

    @Test func hostileListingsAreRefused() throws {
        let cases: [([String], String)] = [
            ([Self.lfs("../a")], "'..'"), ([Self.git("/a")], "absolute"), ([Self.lfs("a"), Self.git("a")], "twice"),
            ([Self.lfs("a", size: "-1")], "size"), ([Self.lfs("a", size: "1e30")], "size"),
            ([Self.lfs("a", size: "\(UInt64.max)")], "limit"), ([Self.lfs("a", oid: "x")], "SHA-256"),
            ([Self.git("a", oid: "x")], "git id"), ([#"{"type":"link","path":"a"}"#], "type"), ([], "no files"),
            ([Self.git("a", size: 100 << 20), Self.git("b", size: 100 << 20)], "outside LFS"),
            ((0...Limits.maxFilesPerModel).map { Self.lfs("\($0)") }, "--include"),
            ([Self.lfs(String(repeating: "a", count: HubListing.maxPathBytes + 1))], "bytes of paths"),
        ]
        for (entries, reason) in cases {
            let error = #expect(throws: OCISpecError.self) { try listing(entries).selected(by: .all) }
            #expect(error?.message.contains(reason) == true, "\(reason)")
        }
    }

    @Test func endlessPagingEnds() throws {
        var listing = HubListing()
        for _ in 0..<HubListing.maxPages { try listing.add(page: []) }
        #expect(throws: OCISpecError.self) { try listing.add(page: []) }
    }

    @Test func weightsProveAccessEvenIfNoneAreSelected() throws {
        let listing = try listing([Self.git("README.md", size: 99)] + (1...8).map { Self.lfs("\($0)", size: "\($0)") })
        func witnesses(_ include: String...) throws -> [String] {
            listing.witnesses(for: try listing.selected(by: try FileSelection(include: include))).map(\.path)
        }
        #expect(try witnesses("README.md") == ["8", "6", "4", "2"])
        #expect(try witnesses("README.md", "3") == ["3"])
    }

    @Test func aRevisionIsPublicOnlyIfItSaysSo() throws {
        func isRestricted(_ fields: String) throws -> Bool? {
            let json = #"{"sha":"\#(String(repeating: "c", count: 40))",\#(fields)}"#
            return try JSONDecoder().decode(HubRevision.self, from: Data(json.utf8)).isRestricted
        }
        #expect(try isRestricted(#""private":false,"gated":false"#) == false)
        #expect(try isRestricted(#""private":false,"gated":"auto""#) == true)
        #expect(try isRestricted(#""private":true"#) == true)
        #expect(try isRestricted(#""private":false,"gated":null"#) == nil)
    }

    @Test func theNextPageStaysOnTheEndpoint() throws {
        let endpoint = try #require(HubEndpoint("https://mirror.test/hf/"))
        let page = try endpoint.tree("c", of: "o/m")
        func next(_ link: String) throws -> String? { try endpoint.page(after: page, links: [link])?.description }
        let expected = "https://mirror.test/hf/api/models/o/m/tree/c?cursor=2"
        #expect(try next(#"<?cursor=0>; rel="prev", <?cursor=2>; REL=next"#) == expected)
        #expect(try next(#"<https://hub.test/api/models/o/m/tree/c?cursor=2>; rel="next""#) == expected)
        #expect(try next(#"<?next>; rel="prev""#) == nil)
        #expect(throws: OCISpecError.self) { try next(#"<https://other.test/x>; rel="next""#) }
        #expect(throws: OCISpecError.self) { try next(#"<a b>; rel="next""#) }
    }

    @Test func onlyExhaustedQuotasDelay() {
        func delay(_ value: String) -> Duration? { RateLimitHeader.delay(value, limit: .seconds(300)) }
        #expect(delay(#""pages";r=5;t=90, "api"; r=0; t=55"#) == .seconds(55))
        #expect(delay(#""api";r=0;t=9999"#) == .seconds(300))
        #expect(delay(#""api";r=0;t=-1"#) == nil)
    }
}
