import ChunkCore
import ImageBuild
import LinuxSystem
import OCISpec
import RegistryClient
import TestSupport
import Testing

@Suite("An image says what its containers run")
struct ConfigTests {
    private let fixture: BuildFixture

    init() throws { fixture = try BuildFixture("config") }

    private func changes() -> ConfigChanges {
        var changes = ConfigChanges()
        changes.entrypoint = ["/bin/app", "-v"]
        changes.environment = ["PATH": "/bin", "A": "new=1"]
        changes.labels = ["org.example.team": "ü"]
        changes.workingDirectory = "/srv"
        changes.user = "7:8"
        return changes
    }

    @Test func aDirectoryGetsAConfig() async throws {
        let tree = try fixture.scratch.makeDirectory("tree")
        try Directory.replaceFile(tree + "/file", [1])
        let plain = try await fixture.build(.directory(tree), to: "plain")
        let first = try await fixture.build(.directory(tree)) { $0.config = changes() }
        let config = try await fixture.inspect().config
        #expect(config.entrypoint == ["/bin/app", "-v"] && config.command == nil)
        #expect(config.environment == ["A=new=1", "PATH=/bin"] && config.labels == ["org.example.team": "ü"])
        #expect(config.workingDirectory == "/srv" && config.user == "7:8")
        let second = try await fixture.build(.directory(tree), to: "second") { $0.config = changes() }
        #expect(first.manifestDigest == second.manifestDigest && first.manifestDigest != plain.manifestDigest)
    }

    @Test func whatIsGivenReplacesTheSourcesAndTheRestStays() async throws {
        var tar = TarArchive()
        tar.add("file", .file, [1])
        var image = OCIImage(layers: [tar])
        image.config = #"""
            "config":{"Cmd":["old"],"Entrypoint":["/old"],"Env":["A=1","B=2","A=3"],"Labels":{"kept":"1"},"StopSignal":"SIGINT"}
            """#
        try image.write(to: fixture.path("source"), tag: "t")
        let source = ImageSource.layout(path: fixture.path("source"), tag: "t")
        try await fixture.build(source) { $0.config = changes() }
        let config = try await fixture.inspect().config
        #expect(config.entrypoint == ["/bin/app", "-v"] && config.command == nil, "the old program's arguments")
        #expect(config.environment == ["A=new=1", "B=2", "PATH=/bin"])
        #expect(config.labels == ["kept": "1", "org.example.team": "ü"])
        #expect(String(decoding: try await fixture.documents().config, as: UTF8.self).contains("SIGINT"))

        var command = ConfigChanges()
        command.command = []
        try await fixture.build(source, to: "command") { $0.config = command }
        let other = try await fixture.inspect("command").config
        #expect(other.entrypoint == ["/old"] && other.command == nil && other.environment == ["A=1", "B=2", "A=3"])
    }

    @Test func commandsAreWordsOrArrays() throws {
        #expect(try ConfigChanges.words("") == [])
        #expect(try ConfigChanges.words("/bin/app") == ["/bin/app"])
        #expect(try ConfigChanges.words(#"["sh", "-c", "a 'b' c"]"#) == ["sh", "-c", "a 'b' c"])
        for text in [#"["sh", 1]"#, "[sh]", #"["sh""#] {
            #expect(throws: ImageBuildError.self) { try ConfigChanges.words(text) }
        }
        let refusal = #expect(throws: ImageBuildError.self) { try ConfigChanges.words("serve 100") }
        #expect(refusal?.message.contains(#"'["serve","100"]'"#) == true, "it says how to write it")
    }

    @Test func valuesThatNoRuntimeTakesAreRefused() async throws {
        #expect(try ConfigChanges.pair("A=b=c") == ("A", "b=c"))
        #expect(try ConfigChanges.pair("A=") == ("A", ""))
        for text in ["A", "=b", ""] { #expect(throws: ImageBuildError.self) { try ConfigChanges.pair(text) } }
        for change: @Sendable (inout ConfigChanges) -> Void in [
            { $0.workingDirectory = "srv" }, { $0.user = "a:b:c" }, { $0.user = "" }, { $0.user = "a b" },
        ] {
            var changes = ConfigChanges()
            change(&changes)
            #expect(throws: ImageBuildError.self) { try changes.check() }
        }
    }
}
