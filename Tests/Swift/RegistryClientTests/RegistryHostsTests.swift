import OCISpec
import Testing

@testable import RegistryClient

@Suite("hosts.toml") struct RegistryHostsTests {
    static let file: String = """
        # A comment with é and [host."https://comment.example"]
        server = "https://registry.example" # "
        ca = "root.crt"
        unknown = { a = [1, 25, true] }
        [header]
          x-top = "a # b"
        [host."https://z.example/v2/hub/"]
          capabilities = ["Pull", "resolve"]
          override_path = true
          skip_verify = false
          dial_timeout = "1.5s"
          client = [
            ["c.cert", "../c.key"],
          ]
          [host."https://z.example/v2/hub/".header]
            x-list = ["1", "\\"2\\t"]
        [ host.'http://a.example:5000/cache' ]
          ca = ["/a.crt", "b.crt"]
        [host."m.example"]
        """

    private func parse(_ text: String) throws -> RegistryHosts { try RegistryHosts(toml: Array(text.utf8)) }

    @Test("every field is read, and hosts keep their order") func fields() throws {
        let hosts: RegistryHosts = try parse(Self.file).withAbsolutePaths(in: "/certs.d/r")
        #expect(
            hosts.mirrors.map { "\($0.url?.origin.description ?? "")\($0.apiPath)" } == [
                "https://z.example/v2/hub", "http://a.example:5000/cache/v2", "https://m.example/v2",
            ])
        let first: RegistryHosts.Host = hosts.mirrors[0]
        #expect(first.can("pull") && !first.can("push") && hosts.mirrors[1].can("push"))
        #expect(first.skipsVerification == false && first.dialTimeout == "1.5s")
        #expect(
            first.clients == [RegistryHosts.Client(certificateFile: "/certs.d/r/c.cert", keyFile: "/certs.d/c.key")])
        #expect(first.headers == ["x-list": ["1", "\"2\t"]])
        #expect(hosts.mirrors[1].caFiles == ["/a.crt", "/certs.d/r/b.crt"])
        #expect(hosts.server.address == "https://registry.example" && hosts.server.caFiles == ["/certs.d/r/root.crt"])
        #expect(hosts.server.headers == ["x-top": ["a # b"]])
        #expect(try parse(hosts.toml) == hosts)
        #expect(try parse(Self.file.replacing("\n", with: "\r\n")) == parse(Self.file))
    }

    @Test("directories are named as containerd looks for them") func names() {
        #expect(
            RegistryHosts.directoryNames(for: "r.example:5000") == ["r.example_5000_", "r.example:5000", "_default"])
        #expect(RegistryHosts.directoryNames(for: "r.example") == ["r.example", "_default"])
        #expect(RegistryHosts.registry(ofDirectory: "r.example_5000_") == "r.example:5000")
        #expect(["_default", "..data", ".new"].compactMap(RegistryHosts.registry(ofDirectory:)) == [])
    }

    @Test(
        "malformed files and files beyond a limit are refused, without quoting them",
        arguments: [
            "[", "[.secret]", "[[host.secret]]", "server = 1", "server = \"ftp://secret\"",
            "capabilities = [\"secret\"]",
            "ca = [1]", "client = [[\"secret\"]]", "skip_verify = \"secret\"", "dial_timeout = \"secret\"",
            "CA = \"a\"",
            "header = { a = 1 }", "a = \"\"\"secret", "a = \"secret", "é = 1", "a = 1979-05-27T:00", "a = '\0'",
            "a = [1, }",
            "host = { \"secret\" = {} }",
            "#" + String(repeating: "a", count: RegistryHosts.maxBytes),
            (0...RegistryHosts.maxMirrors).map { "[host.\"m\($0).example\"]\n" }.joined(),
            "ca = [" + String(repeating: "\"a\",", count: RegistryHosts.maxItems + 1) + "]",
            "a = " + String(repeating: "[", count: 9) + String(repeating: "]", count: 9),
            String(repeating: "a.", count: 17) + "a = 1",
        ])
    func refused(text: String) {
        let error: RegistryError? = #expect(throws: RegistryError.self) { try parse(text) }
        #expect(error?.message.contains("secret") == false)
    }

    @Test func commentsAndStringsHoldNoHosts() throws {
        let text = "a = 2.5\nb = '''\n[host.x]\n'''\n# [host.y]\n[ host.'b.example' ] # ]\n[host.'a.example']\n# "
        let hosts = try RegistryHosts(toml: Array(text.utf8) + [0xE9])
        #expect(hosts.mirrors.map(\.address) == ["b.example", "a.example"])
    }

    @Test func aFileInUTF16IsExplained() {
        let error = #expect(throws: RegistryError.self) { try RegistryHosts(toml: [0xFF, 0xFE, 0x23, 0, 0x0A, 0]) }
        #expect(error?.message.contains("UTF-16") == true)
        let withCRLF = #expect(throws: RegistryError.self) { try parse("#\0\r\0\n\0") }
        #expect(withCRLF?.message.contains("UTF-16") == true)
    }

    @Test(arguments: [
        ("\r", "line 1 ends with CR alone"), ("\u{85}", "line 1 has a line end"), ("\u{2028}", "line 1 has a line end"),
    ])
    func aCommentHidesNoFurtherLines(end: String, cause: String) {
        let error = #expect(throws: RegistryError.self) { try parse(Self.file.replacing("\n", with: end)) }
        #expect(error?.message.hasPrefix(cause) == true)
    }

    @Test func oneCommentWithCRAloneIsRefused() throws {
        let error = #expect(throws: RegistryError.self) { try parse("[host.a]\n# b\r[host.b]\n") }
        #expect(error?.message.hasPrefix("line 2 ends with CR alone") == true)
        #expect(try parse("# a\u{2028}b\r\r\n[host.a]\n").mirrors.map(\.address) == ["a"])
    }

    @Test("a mutated file is refused, or is written and read again without a change") func mutations() throws {
        var accepted: Int = 0
        try forEachMutation(of: Self.file, count: 10_000) { bytes in
            guard let hosts = try? RegistryHosts(toml: bytes) else { return }
            accepted += 1
            let again: RegistryHosts = try parse(hosts.toml)
            #expect(again.toml == hosts.toml)
        }
        #expect(accepted > 0)
    }

    @Test("Go's durations are read") func durations() {
        #expect(["0", "0s", "1h30m", "1.5s"].map(GoDuration.parse) == [.zero, .zero, .seconds(5400), .seconds(1.5)])
        #expect(["", "5", "-1s", "1d", "s", "1..s"].compactMap(GoDuration.parse) == [])
        #expect(GoDuration.parse(String(repeating: "9", count: 63) + "h") == .seconds(GoDuration.maxSeconds))
        #expect(GoDuration.parse(String(repeating: "9", count: 64) + "h") == nil)
    }
}
