import TestSupport
import Testing

@testable import HTTPTransfer

@Suite("The node's proxy and CA variables") struct NodeEnvironmentTests {
    @Test("NO_PROXY accepts a leading *.") func wildcard() {
        let settings: ProxySettings = ProxySettings(https: "http://proxy.example", noProxy: ["*.corp.example"])
        #expect(settings.proxy(forHTTPS: true, host: "registry.corp.example", port: 443) == nil)
        #expect(settings.proxy(forHTTPS: true, host: "notcorp.example", port: 443) == "http://proxy.example")
    }

    @Test("a bundle that is missing, empty or a directory is not used") func bundle() throws {
        let directory: TemporaryDirectory = try TemporaryDirectory()
        let bundle: String = try directory.write("bundle", "pem")
        let paths: [String?] = [
            nil, directory.path, directory.path + "/missing", try directory.write("empty", ""), bundle,
        ]
        #expect(paths.compactMap(SystemAuthorities.usable) == [bundle])
    }
}
