import Foundation
import TestSupport
import Testing

/// Answers of chunkctl with `-o json` are as docs/reference/control-api.json says.
@Suite(.timeLimit(.minutes(5))) struct AnswerSchemaTests {
    private let schema: AnswerSchema

    init() throws { schema = try AnswerSchema.read() }

    @Test(.enabled(if: canMount, "needs root and /usr/bin/mkfs.erofs"))
    func everyCommandAnswersAsTheSchemaSays() async throws {
        let gate = try MountRoundTripTests.GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let registry = try RegistryFixture.start()
        let files = try TemporaryDirectory(prefix: "chunkctl-answers")
        let config = try files.write("config.yaml", "registries: {\"\(registry.host)\": {plainHTTP: true}}\n")
        let environment = gate.environment.merging([
            "CHUNKD_CONFIG": config, "CHUNKD_CONTROL_SOCKET": agent.socket, "CHUNKD_MIRROR_ENABLED": "true",
            "CHUNKD_MIRROR_REGISTRIES": "r.example", "CHUNKD_SNAPSHOTTER_ENABLED": "true",
        ]) { $1 }
        var ran: Set<String> = []
        @discardableResult func check(
            _ command: String, _ arguments: String..., as name: String? = nil
        ) async throws -> JSONValue {
            ran.insert(command)
            let words = command.split(separator: " ").map(String.init) + arguments + ["-o", "json"]
            let run = try await ChunkctlRun.run(words, environment: environment)
            // Some commands answer and fail: a check is not good, chunks are left.
            #expect(run.status <= 1 && !run.output.isEmpty, "\(words): \(run.errors)")
            let answer = try JSONValue(run.output)
            let name = name ?? command.replacing(" ", with: "-")
            #expect(schema.problems(of: answer, as: name) == [], "\(run.output)")
            return answer
        }

        try await check("mount", "r.example/a:1", gate.target)
        try await check("umount", gate.target)
        for command in [
            "images", "image ls", "stat", "peers", "faults", "events", "spans", "top", "limits", "gc", "drain",
            "doctor", "version",
            "gate-options", "snapshot-options",
        ] { try await check(command) }
        for command in ["explain", "prefetch", "retain", "verify", "pin", "unpin", "image rm"] {
            try await check(command, "r.example/a:1")
        }
        try await check("support-bundle", files.path + "/bundle", "--journal-lines", "0")
        for command in ["mirror install", "mirror status", "mirror remove"] {
            try await check(command, "--certs-dir", files.path + "/certs.d")
        }
        try await check(
            "mirror derive", "--root", files.path, "--for-containerd", "/containerd", "--for-agent", "/agent",
            "--group",
            "0")
        try await check("pki init", files.path + "/pki", "--trust-domain", "a.example")
        try await check("pki issue", files.path + "/pki", "node-1")
        try await check("pki inspect", files.path + "/pki/node-1.crt", files.path + "/pki/ca.crt")
        let hosts: [String] = try ["a", "b"].map { try files.write($0 + "/config.yaml", "gate: {agentUser: root}\n") }
        let bundle: String = files.path + "/b.join"
        try await check("cluster init", "--name", "a", "--config", hosts[0])
        try await check("cluster invite", "b", "--seed", "a.example", "--out", bundle, "--config", hosts[0])
        try await check("cluster join", bundle, "--config", hosts[1])

        let image = "\(registry.host)/team/app:1"
        try files.write("tree/file", String(repeating: "data", count: 50_000))
        try await check("image build", files.path + "/tree", image)
        let inspected = try await check("image inspect", image)
        try await check("image ls", image, "-R", as: "image-ls-REF")
        try await check("image extract", image, files.path + "/extracted")
        let oci = "\(registry.host)/team/ordinary:1"
        try registry.pushOCIImage(of: files.path + "/tree", to: oci)
        _ = try await ChunkctlRun.run(["pki", "issue", files.path + "/pki", "pipeline", "--indexer"])
        try await check(
            "image index", oci, "--cert", files.path + "/pki/pipeline.crt", "--key",
            files.path + "/pki/pipeline.key")
        let indexed = try await check("image inspect", oci, "--indexers", files.path + "/pki/ca.crt")
        #expect(indexed["lazyIndex"]?["isTrusted"] == .flag(true))
        try await check("trace record", image, "--for", "100ms", "--file", files.path + "/new.trace")
        try await check("trace attach", image, try files.write("app.trace", try Self.trace(of: inspected)))
        try await check("trace show", image)

        // A command that is not here has no place in the schema either.
        #expect(try await Self.commands() == ran)
        await agent.end()
    }

    /// A trace of the first chunk of an image.
    private static func trace(of image: JSONValue) throws -> String {
        guard case .list(let blobs) = image["blobs"], case .number(let chunks) = blobs.first?["chunks"] else {
            throw FixtureError("no blob in \(image)")
        }
        return """
            chunkd-trace 1.0
            image \(try #require(image["manifestDigest"]?.strings.first))
            blob \(try #require(blobs[0]["digest"]?.strings.first)) \(Int(chunks))
            bytes 4096
            runs 1
            0 0

            """
    }

    /// A command of chunkctl, as `--experimental-dump-help` has it.
    private struct Command: Decodable {
        struct Argument: Decodable {
            var valueName: String?
            var allValues: [String]?
        }

        var commandName: String
        var subcommands: [Command]?
        var arguments: [Argument]?

        /// This command and those below it, as far as they take `-o json`.
        func withJSON(_ path: String = "") -> [String] {
            let isOne = (arguments ?? []).contains {
                $0.valueName == "output" && $0.allValues?.contains("json") == true
            }
            return (isOne ? [path] : [])
                + (subcommands ?? []).flatMap { $0.withJSON((path.isEmpty ? "" : path + " ") + $0.commandName) }
        }
    }

    private static func commands() async throws -> Set<String> {
        struct Dump: Decodable { var command: Command }
        let dump = try await ChunkctlRun.run("--experimental-dump-help")
        return Set(try JSONDecoder().decode(Dump.self, from: Data(dump.output.utf8)).command.withJSON())
    }

    @Test(arguments: [
        (["limits", "-o", "json", "--registry", "100KiB/s"], 2), (["mount", "--output=json"], 2),
        (["frobnicate", "-o", "json"], 2), (["image", "build", "a", "b", "-o", "json"], 2),
        (["images", "-o", "json", "--socket", "/nonexistent"], 1),
    ])
    func errorsAreJSONToo(arguments: [String], status: Int) async throws {
        let run = try await ChunkctlRun.run(arguments)
        #expect(Int(run.status) == status && run.output.isEmpty && run.errors.split(separator: "\n").count == 1)
        let error = try JSONValue(run.errors)
        #expect(schema.problems(of: error, as: "error") == [], "\(run.errors)")
        let code = try #require(error["error"]?["code"]?.strings.first)
        #expect(code.allSatisfy(\.isLetter) && (status == 1 || ["usage", "invalidArgument"].contains(code)), "\(code)")
    }

    @Test func theSchemaRefusesWhatItDoesNotSay() throws {
        func problems(_ text: String) throws -> [String] {
            schema.problems(of: try JSONValue(text), as: "TraceEndReply")
        }
        #expect(try problems(#"{"apiVersion":"chunkd/v1","ended":true}"#) == [])
        for bad in [
            #"{"apiVersion":"chunkd/v2","ended":true}"#, #"{"apiVersion":"chunkd/v1"}"#,
            #"{"apiVersion":"chunkd/v1","ended":1}"#, #"{"apiVersion":"chunkd/v1","ended":true,"more":1}"#, "[]",
        ] { #expect(try problems(bad).count == 1, "\(bad)") }
    }
}
