import Foundation
import LinuxSystem
import TestSupport
import Testing

@Suite("No command destroys a device, a link or an unrelated file", .timeLimit(.minutes(2))) struct UsersFilesTests {
    private let files: TemporaryDirectory

    init() throws { files = try TemporaryDirectory() }

    private func path(_ name: String) -> String { files.path + "/" + name }
    private func text(_ name: String) -> String { TemporaryDirectory.text(of: path(name)) }
    private func kind(_ name: String) -> mode_t? { FileMode(path: path(name)).map { $0.mode & S_IFMT } }

    private func record(to name: String, then redirection: String = "") async throws -> ChunkctlRun {
        let agent = try await ScriptedAgent()
        let script = #""$0" trace record r.example/app:1 -f "$1" --socket "$2" -- /bin/echo ran "# + redirection
        let run = try await ChunkctlRun.start(
            URL(filePath: "/bin/sh"), ["-c", script, ChunkctlRun.program("chunkctl").path, name, agent.socket], [:])
        await agent.end()
        return run
    }

    @Test func aTraceIsWrittenThroughALink() async throws {
        for name in ["target", "target.new", "link.new"] { try files.write(name, "mine") }
        try Directory.link(path("link"), to: "target")
        #expect(try await record(to: path("link")).status == 0)
        #expect(kind("link") == S_IFLNK && text("target") == ScriptedAgent.trace)
        #expect(text("target.new") == "mine" && text("link.new") == "mine")
    }

    @Test func aTraceIsWrittenToAPipeAndAddedToALog() async throws {
        try Directory.link(path("output"), to: "/proc/self/fd/1")
        #expect(try await record(to: path("output"), then: "| cat").output.contains(ScriptedAgent.trace))
        try files.write("log", "earlier\n")
        #expect(try await record(to: path("output"), then: ">>\(path("log"))").status == 0)
        #expect(kind("output") == S_IFLNK && text("log").hasPrefix("earlier\nran\n" + ScriptedAgent.trace))
    }

    @Test(.enabled(if: geteuid() == 0, "only root can create a device")) func aDeviceStays() async throws {
        try Command.run("mknod", path("null"), "c", "1", "3")
        #expect(try await record(to: path("null")).status == 0)
        #expect(try await bundle(to: "null").errors.contains("not a regular file"))
        #expect(kind("null") == S_IFCHR)
    }

    @Test(arguments: ["", "missing/app.trace"]) func anUnusablePathIsRefusedBeforeTheRecording(name: String)
        async throws
    {
        let run = try await record(to: path(name))
        #expect(run.status == 1 && run.errors.contains(path(name)) && !run.output.contains("ran"), "\(run)")
    }

    private func bundle(to name: String) async throws -> ChunkctlRun {
        let metrics = "metrics: {address: '127.0.0.1:\(try Ports.free())'}"
        let settings = try files.write(
            "config.yaml", "{stateDir: \(path("state")), runDir: \(path("run")), \(metrics)}")
        return try await ChunkctlRun.run(
            "support-bundle", path(name), "--force", "--journal-lines", "0", "--config", settings)
    }

    @Test func aSupportBundleReplacesTheTargetOfALink() async throws {
        try files.write("target", "old")
        try Directory.link(path("link"), to: "target")
        #expect(try await bundle(to: "link").status == 0 && kind("link") == S_IFLNK)
        #expect(try Command.run("tar", "-tzf", path("target")).contains("manifest.json"))
    }

    @Test func issuingReplacesNoCA() async throws {
        _ = try await ChunkctlRun.run("pki", "init", path("pki"), "--trust-domain", "test.local")
        let key = text("pki/ca.key")
        #expect(try await ChunkctlRun.run("pki", "issue", path("pki"), "ca", "--force").status == 2)
        #expect(text("pki/ca.key") == key)
        try files.write("tls/ca.crt", "another CA")
        let issue = ["pki", "issue", path("pki"), "--out", path("tls")]
        #expect(try await ChunkctlRun.run(issue + ["a"]).errors.contains("--force"))
        #expect(try Directory.names(path("tls")) == ["ca.crt"] && text("tls/ca.crt") == "another CA")
        for words in [["a", "--force"], ["b"]] { #expect(try await ChunkctlRun.run(issue + words).status == 0) }
        #expect(text("tls/ca.crt") == text("pki/ca.crt"))
    }

    @Test func aLayoutKeepsItsLinksAndNeighbors() async throws {
        func build(_ layout: String) async throws -> Int32 {
            try await ChunkctlRun.run("image", "build", path("tree"), "oci:" + path(layout)).status
        }
        for name in ["tree/file", "out/index.json.new", "out/oci-layout.new", "site/index.json"] {
            try files.write(name, "{}")
        }
        try Directory.link(path("out/index.json"), to: "../index")
        #expect(
            try await build("out:1") == 0 && kind("out/index.json") == S_IFLNK && text("index").contains("manifests"))
        #expect(text("out/index.json.new") == "{}" && text("out/oci-layout.new") == "{}")
        #expect(try await build("site:1") == 1 && Directory.names(path("site")) == ["index.json"])
    }

    @Test(arguments: ["notes.txt", "r.example/hosts.toml"], [true, false])
    func onlyGeneratedDirectoriesAreEmptied(name: String, isForAgent: Bool) async throws {
        try files.write("own/" + name, "mine")
        let run = try await ChunkctlRun.run(
            "mirror", "derive", "--root", files.path, "--group", "\(getegid())", "--for-containerd",
            isForAgent ? "/new" : "/own", "--for-agent", isForAgent ? "/own" : "/new")
        #expect(run.status == 1 && run.errors.contains("did not generate"), "\(run.errors)")
        #expect(text("own/" + name) == "mine" && kind("new") == nil)
    }
}
