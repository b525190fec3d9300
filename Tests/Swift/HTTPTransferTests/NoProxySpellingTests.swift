import HTTPTransfer
import Testing

@Suite struct NoProxySpellingTests {
    @Test(arguments: [
        ("*.corp.example", "r.corp.example", "rcorp.example"), ("fd00::/8", "[fd12::1]", "[fe80::1]"),
        ("[fd00:0::1]:443", "[fd00::1]", "[fd00::2]"), ("FD00:0:0::1", "[fd00::1]", "[fd00::1:0]"),
    ])
    func anEntryMatchesAsInGo(entry: String, direct: String, proxied: String) {
        let settings: ProxySettings = ProxySettings(https: "http://proxy", noProxy: [entry])
        #expect(settings.proxy(forHTTPS: true, host: direct, port: 443) == nil)
        #expect(settings.proxy(forHTTPS: true, host: proxied, port: 443) == "http://proxy")
    }
}
