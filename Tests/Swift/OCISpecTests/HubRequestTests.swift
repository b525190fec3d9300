import OCISpec
import Testing

@Suite("Requests to the Hub service") struct HubRequestTests {
    @Test(arguments: [
        ("/o/m/resolve/main/a/b%20c.json?download=true", "hf://o/m@main", "a/b c.json"),
        ("/gpt2/resolve/refs%2Fpr%2F1/resolve/x", "hf://gpt2@refs/pr/1", "resolve/x"),
        ("/datasets/o/d/resolve/v1/data/0.parquet", "hf://datasets/o/d@v1", "data/0.parquet"),
    ])
    func files(target: String, reference: String, path: String) throws {
        #expect(HubRequest(method: "HEAD", target: target) == .file(try Reference(reference), path: path))
    }

    @Test(arguments: [
        ("GET", "/api/models/o/m", "o/m"), ("GET", "/api/models/gpt2/tree/main?recursive=true", "gpt2"),
        ("GET", "/api/datasets/o/d/revision/v1", "datasets/o/d"),
        ("POST", "/api/datasets/o/d/paths-info/main", "datasets/o/d"),
    ])
    func queries(method: String, target: String, repository: String) throws {
        #expect(HubRequest(method: method, target: target) == .api(try Reference("hf://" + repository)))
    }

    @Test(arguments: [
        "POST /api/models/o/m/commit/main", "DELETE /api/models/o/m", "POST /api/models/o/m", "PUT /o/m/resolve/main/a",
        "GET /api/models/o/m/xet-read-token/main", "GET /api/models/o/m/jwt", "GET /api/spaces/o/m", "GET /v2/",
        "GET /api/models/o/m/tree/%2e%2e/%2E%2E/x", "GET /api/models/o/m/tree/a%2F..%2Fb", "GET /o/m/resolve/main/",
        "GET http://other/o/m/resolve/main/a", "GET @other/o/m/resolve/main/a", "GET /o/m@x/resolve/main/a",
        "GET /o/m%3Finclude=a/resolve/main/a", "GET /spaces/o/m/resolve/main/a", "GET /o/m/resolve/main/%ff",
    ])
    func refused(line: String) {
        let words = line.split(separator: " ").map(String.init)
        #expect(HubRequest(method: words[0], target: words[1]) == nil)
    }

    @Test(arguments: [
        ("bytes=2-4", HubRange.part(2..<5)), ("bytes=2-18446744073709551615", .part(2..<10)),
        ("bytes=-3", .part(7..<10)),
        ("bytes=-30", .part(0..<10)), ("bytes=10-12", .beyondEnd), ("bytes=-0", .beyondEnd),
        ("bytes=5-", .rest(5..<10)), ("bytes=0-", .rest(0..<10)), ("bytes=10-", .beyondEnd),
        ("Bytes=2-4", .part(2..<5)), ("bytes=, 2-4 ,", .part(2..<5)), ("bytes=2-99999999999999999999", .part(2..<10)),
        ("bytes=99999999999999999999-", .beyondEnd), ("bytes=20-,2-4", .part(2..<5)), ("bytes=20-,30-", .beyondEnd),
        ("bytes=4-2", .whole), ("bytes=0-1,3-4", .whole), ("lines=1-2", .whole), ("bytes=+2-4", .whole),
        ("bytes=-", .whole), ("bytes=", .whole), ("bytes=x,2-4", .whole),
    ])
    func ranges(field: String, expected: HubRange) { #expect(HubRange(field, size: 10) == expected) }

    @Test func anEmptyFileHasNoPart() {
        #expect(HubRange("bytes=0-", size: 0) == .beyondEnd && HubRange("bytes=-1", size: 0) == .whole)
    }

    @Test(arguments: [
        (["if-range": #""a""#], 0, true), (["if-range": #"W/"a""#], 0, false), (["if-range": #""b""#], 0, false),
        (["if-range": "Wed, 21 Oct 2015 07:28:00 GMT"], 0, false), (["if-match": #""b", "a""#], 0, true),
        (["if-match": #"W/"a""#], 412, true), (["if-none-match": #"W/"a""#], 304, true),
        (["if-none-match": #""b""#], 0, true), (["if-none-match": "*", "if-match": #""b""#], 412, true),
    ])
    func conditions(fields: [String: String], status: Int, allowsRange: Bool) {
        let found = HubConditions(etag: #""a""#) { fields[$0] }
        #expect(found.status ?? 0 == status && found.allowsRange == allowsRange)
    }

    @Test func aLinkHasATicketInItsPath() {
        let link = HubLink(ticket: Array(1...16), target: "/o/m/resolve/main/a?b")
        #expect(HubLink(link.description) == link)
        for text in [link.target, "/api/grants/", "/api/grants/12/o/m", String(link.description.prefix(44))] {
            #expect(HubLink(text) == nil)
        }
    }

    @Test(arguments: [
        (#"[{"a":1,"xetHash":"f0","b":2}]"#, #"[{"a":1,"b":2}]"#), (#"{"a": 1, "xetHash": "f0" }"#, #"{"a": 1}"#),
        (#"{"xetHash":"a\"b"}"#, "{}"), (#"["xetHash","x"]"#, #"["xetHash","x"]"#),
        (#"{"path":"\",\"xetHash\":\"x"}"#, #"{"path":"\",\"xetHash\":\"x"}"#),
    ])
    func xet(json: String, expected: String) {
        #expect(String(decoding: XetMetadata.removed(from: Array(json.utf8)), as: UTF8.self) == expected)
    }

    @Test func aFileIsSelectedWhateverItsName() throws {
        let selection = try FileSelection(file: "a[1]*?.bin")
        #expect(selection.matches("a[1]*?.bin") && !selection.matches("a1xy.bin") && !selection.matches("a[1]xy.bin"))
    }
}
