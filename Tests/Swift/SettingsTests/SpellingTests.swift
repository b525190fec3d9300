import Foundation
import OCISpec
import Testing

@testable import Settings

/// The settings of a file with these bytes.
func loaded(_ bytes: [UInt8]) throws -> AgentSettings {
    let file: URL = FileManager.default.temporaryDirectory.appending(path: "chunkd-\(UUID().uuidString).yaml")
    try Data(bytes).write(to: file)
    defer { try? FileManager.default.removeItem(at: file) }
    return try SettingsLoader(defaultFile: file.path).load()
}

func loaded(_ yaml: String) throws -> AgentSettings { try loaded(Array(yaml.utf8)) }

@Suite struct SpellingTests {
    @Test(arguments: [
        ("quota: {highWater: 10Gi}", "quota: {highWater: 10GiB}"),
        ("quota: {highWater: 1.5 GiB}", "quota: {highWater: 1536MiB}"),
        ("scrub: {interval: 1h30m, rate: 2Mi/s}", "scrub: {interval: 90m, rate: 2MiB/s}"),
        ("hydrate: {enabled: False, rate: none}", "hydrate: {enabled: false, rate: unlimited}"),
        ("registries: {a.example: {insecure: TRUE}}", "registries: {a.example: {insecure: true}}"),
        ("{quota: {minFree: 20%}, log: {level: WARN}}", "{quota: {minFree: 20}, log: {level: warning}}"),
        ("metrics: {address: ':9100'}", "metrics: {address: '0.0.0.0:9100'}"),
        ("indexer: {repository: docker.io/indexes}", "indexer: {repository: docker.io/library/indexes}"),
        (
            "registries:\n  a.example: &p {plainHTTP: true}\n  b.example:\n    <<: *p\n",
            "registries: {a.example: {plainHTTP: true}, b.example: {plainHTTP: true}}"
        ),
        (
            "x-a: &a {rate: 1MiB/s, enabled: false}\nx-b: &b {rate: 2MiB/s, delay: 1s}\n"
                + "hydrate: {enabled: true, <<: [*a, *b]}",
            "hydrate: {rate: 1MiB/s, delay: 1s}"
        ),
    ])
    func bothSpellingsMeanTheSame(typed: String, plain: String) throws { #expect(try loaded(typed) == loaded(plain)) }

    @Test func utf16IsRefusedWithTheFileAndTheCause() {
        let bytes: [UInt8] = "\u{FEFF}runDir: /a\r\n".utf16.flatMap { [UInt8($0 & 0xFF), UInt8($0 >> 8)] }
        let message = #expect(throws: SettingsError.self) { try loaded(bytes) }?.description ?? ""
        #expect(message.contains(".yaml") && message.contains("UTF-16"), "\(message)")
    }

    @Test func aMirrorMayHaveAPrefix() throws {
        let settings: AgentSettings = try loaded("registries: {docker.io: {mirrors: ['c.example:8443/proxy/hub']}}")
        #expect(settings.registry("docker.io").mirrors == ["c.example:8443/proxy/hub"])
    }

    @Test(arguments: [
        ("quota: {highWater: 10G}", "1000 or of 1024: write 10GiB"), ("quota: {highWater: 10 gib}", "write 10GiB"),
        ("quota: {highWater: 1000000}", "write 1000000B"), ("limits: {download: 50MB/s}", "write 50MiB/s"),
        ("limits: {download: 100Mbps}", "not bits"),
        ("quota:\n\thighWater: 1GiB", ":2: not YAML: the line is indented with a tab"),
        ("quota:\n  minFree: 20\n\thighWater: 1GiB", "with a tab"), ("quota:\n\u{A0}\u{A0}highWater: 1GiB", "U+A0"),
        ("mirror: {registries: [*]}", "put a pattern in quotes"),
        ("cluster:\n  listen: [::]:4710", "IPv6 address in quotes"),
        ("runDir: /a\n---\nrunDir: /b", "several documents"), ("runDir: /a\nrunDir: /b", "runDir occurs twice"),
        ("log: {<<: 1}", "merge key"), ("registries: {a.example: {mirrors: [c.example/../x]}}", "optional /prefix"),
    ])
    func aRefusalNamesTheCause(yaml: String, cause: String) {
        let error: SettingsError? = #expect(throws: SettingsError.self) { try loaded(yaml) }
        #expect(error?.description.contains(cause) == true, "\(error?.description ?? "")")
    }

    @Test func mergesThatMultiplyAreRefused() {
        var yaml: String = "x-0: &a0 {level: info}\n"
        for level in 1...15 { yaml += "x-\(level): &a\(level) {<<: [*a\(level - 1), *a\(level - 1)]}\n" }
        let error: SettingsError? = #expect(throws: SettingsError.self) { try loaded(yaml + "log: *a15") }
        #expect(error?.message.contains("merge keys") == true)
    }
}
