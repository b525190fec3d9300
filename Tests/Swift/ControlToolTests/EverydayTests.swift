import Foundation
import TestSupport
import Testing

/// Commands that people type without having read the documentation.
@Suite struct EverydayTests {
    @Test(arguments: [
        ("mout a b", "chunkctl mount"), ("unmount /mnt", "chunkctl umount"), ("imgaes", "chunkctl images"),
        ("image buld ./tree r.example/a:1", "chunkctl image build"), ("ls", "chunkctl image ls"),
        ("rmi r.example/a:1", "chunkctl image rm"), ("pull r.example/a:1", "chunkctl prefetch"),
        ("trace recrod r.example/a:1", "chunkctl trace record"),
    ])
    func aMistypedCommandIsAnsweredWithTheRightOne(typed: String, meant: String) async throws {
        let run = try await ChunkctlRun.run(typed.split(separator: " ").map(String.init))
        #expect(run.status == 2)
        #expect(run.errors.contains("Did you mean \"\(meant)\"?"), "\(run.errors)")
        #expect(run.errors.contains("Usage: chunkctl"))
    }

    @Test func aWordThatIsNearNothingIsNamed() async throws {
        let run = try await ChunkctlRun.run("frobnicate")
        #expect(run.errors.contains("there is no command \"chunkctl frobnicate\""), "\(run.errors)")
        #expect(!run.errors.contains("Did you mean"))
    }

    @Test func anImageIsRemovedOrTheReasonIsGiven() async throws {
        let agent = try await ScriptedAgent()
        let done = try await ChunkctlRun.run("image", "rm", "cdcdcdcdcdcd", "--socket", agent.socket)
        #expect(
            done.status == 0 && done.output == "removed cdcdcdcdcdcd (cdcdcdcdcdcd), freed 5 MiB\n", "\(done.errors)")
        let busy = try await ChunkctlRun.run("image", "rm", "r.example/busy:1", "--socket", agent.socket)
        #expect(busy.status == 1 && busy.errors.contains("r.example/busy:1 is in use: mounted at /mnt/a"))
        #expect(agent.asked == ["remove cdcdcdcdcdcd", "remove r.example/busy:1"])
        let list = try await ChunkctlRun.run("image", "ls", "--socket", agent.socket)
        #expect(list.output == (try await ChunkctlRun.run("images", "--socket", agent.socket)).output)
        await agent.end()
    }

    @Test func whereThereIsNoDirectoryNothingIsUnmountedAndNoneIsToBeMade() async throws {
        let run = try await ChunkctlRun.run("umount", "/nonexistent/dir", "--socket", "/nonexistent/c.sock")
        #expect(run.status == 1 && run.errors.contains("/nonexistent/dir does not exist"), "\(run.errors)")
        #expect(!run.errors.contains("mkdir") && run.errors.contains("findmnt"))
    }
}

/// Commands that ask a registry themselves, on one without TLS, with a password.
@Suite(.timeLimit(.minutes(2))) struct RegistryOptionsTests {
    let registry: RegistryFixture
    let directory: TemporaryDirectory
    /// The registry is configured, so that nothing about it is guessed.
    let environment: [String: String]

    init() throws {
        registry = try RegistryFixture.start(auth: .password)
        directory = try TemporaryDirectory(prefix: "chunkctl-logins")
        try directory.write("config.yaml", "registries: {\"\(registry.host)\": {insecure: false}}")
        environment = ["CHUNKD_CONFIG": directory.path + "/config.yaml", "HOME": directory.path + "/home"]
    }

    private func inspect(_ options: String..., more: [String: String] = [:]) async throws -> ChunkctlRun {
        try await ChunkctlRun.run(
            ["image", "inspect", "\(registry.host)/none:1"] + options, environment: environment.merging(more) { $1 })
    }

    /// `u:p`
    private var login: String { #"{"auths": {"\#(registry.host)": {"auth": "dTpw"}}}"# }

    @Test func plainHTTPAndALoginFileCanBeGivenForOneCommand() async throws {
        let secure = try await inspect()
        #expect(secure.status == 1 && secure.errors.contains("does not speak TLS"), "\(secure.errors)")
        let anonymous = try await inspect("--plain-http")
        #expect(anonymous.status == 1 && anonymous.errors.contains("requires credentials"), "\(anonymous.errors)")
        let file = try directory.write("login.json", login)
        // Let in: there is no such image.
        let known = try await inspect("--plain-http", "--authfile", file)
        #expect(known.status == 1 && known.errors.contains("status 404"), "\(known.errors)")
        let missing = try await inspect("--plain-http", "--authfile", "/nonexistent.json")
        #expect(missing.status == 2 && missing.errors.contains("/nonexistent.json: No such file"), "\(missing.errors)")
    }

    @Test(arguments: ["home/.docker/config.json", "home/.config/containers/auth.json", "run/containers/auth.json"])
    func loginsOfDockerPodmanAndSkopeoAreFound(file: String) async throws {
        try directory.write(file, login)
        let run = try await inspect("--plain-http", more: ["XDG_RUNTIME_DIR": directory.path + "/run"])
        #expect(run.errors.contains("status 404"), "\(run.errors)")
    }

    @Test func anOCILayoutIsNotTakenForFilesInSilence() async throws {
        let layout = directory.path + "/layout"
        try directory.write("layout/oci-layout", "{}")
        let run = try await ChunkctlRun.run(
            "image", "build", layout, "\(registry.host)/a:1", "--plain-http", environment: environment)
        #expect(run.errors.contains("write oci:\(layout)"), "\(run.errors)")
    }
}
