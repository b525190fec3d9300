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

    @Test func gitIDsHaveTheLengthOfEitherFormat() throws {
        let long = String(repeating: "a", count: 64)
        #expect(try listing([Self.git("a", oid: long)]).selected(by: .all).map(\.gitID) == [long])
        #expect(try JSONDecoder().decode(HubRevision.self, from: Data(#"{"sha":"\#(long)"}"#.utf8)).commit == long)
        #expect(try Reference("hf://o/m@" + long).namesCommit)
        for count in [39, 41, 63, 65] { #expect(!HubRevision.isGitID(String(repeating: "a", count: count))) }
    }

    @Test func aFileWithoutSHA256IsRefusedOnlyIfItIsSelected() throws {
        let xet = #"{"type":"file","path":"w","size":9,"oid":"\#(String(repeating: "a", count: 40))","xetHash":"c"}"#
        let listing = try listing([xet, Self.git("README.md")])
        let error = #expect(throws: OCISpecError.self) { try listing.selected(by: .all) }
        #expect(error?.message.contains("storage version 2") == true)
        let small: [HubFile] = try listing.selected(by: try FileSelection(include: ["README.md"]))
        #expect(listing.witnesses(for: small).map(\.path) == ["w"])
    }

    @Test func headerFieldsTellHowAFileIsVerified() throws {
        let (short, long) = (String(repeating: "a", count: 40), String(repeating: "b", count: 64))
        let (hash, digest) = (String(repeating: "c", count: 64), try #require(Digest(hex: long)))
        func content(commit: String, tag: String?, xet: String? = nil, size: Int = 1) -> HubFile.Content? {
            let fields: [String: String?] = [
                "X-Repo-Commit": commit, "X-Linked-ETag": tag.map { "\"\($0)\"" }, "X-Xet-Hash": xet,
                "X-Linked-Size": "\(size)",
            ]
            return HubFile(path: "a") { fields[$0] ?? nil }?.content
        }
        #expect(content(commit: short, tag: short) == .git(id: short))
        #expect(content(commit: short, tag: long) == .lfs(digest))
        #expect(content(commit: long, tag: long, size: 10 << 20) == .git(id: long))
        #expect(content(commit: long, tag: long, size: (10 << 20) + 1) == .lfs(digest))
        #expect(content(commit: short, tag: nil) == nil)
        for commit in [short, long] {
            #expect(content(commit: commit, tag: long, xet: hash) == .lfs(digest))
            #expect(content(commit: commit, tag: hash, xet: hash) == .xet(tag: hash))
            #expect(content(commit: commit, tag: short, xet: hash) == .xet(tag: short))
            #expect(content(commit: commit, tag: nil, xet: hash) == .xet(tag: hash))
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
