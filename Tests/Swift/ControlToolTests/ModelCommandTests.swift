import ChunkCore
import ControlAPI
import Foundation
import LinuxSystem
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(5))) struct ModelCommandTests {
    private static let pinned = "hf://org/model@\(ScriptedAgent.commit)@\(ScriptedAgent.digest)"

    @Test func theSelectionBecomesPartOfTheReference() async throws {
        let agent = try await ScriptedAgent()
        let options = ["--include", "b *", "--exclude", "*.bin", "--include", "a", "--layout", "hub-cache"]
        for command in [["prefetch"], ["pin"], ["unpin"], ["verify", "--repair"], ["image", "rm"]] {
            let run = try await ChunkctlRun.run(
                command + options + ["hf://org/model@v1", "--socket", agent.socket, "-o", "json"])
            let expected = "hf://org/model@v1?include=a&include=b%20*&exclude=*.bin&layout=hub-cache"
            #expect(try run.json()["reference"] as? String == expected, "\(command): \(run.errors)")
        }
        await agent.end()
    }

    @Test(arguments: [
        (["--include", "a", "cdcdcdcdcdcd"], "not a digest"), (["--layout", "tree", "hf://org/model"], "hub-cache"),
        (["--layout", "hub-cache", "r.example/a:1"], "hf://"),
    ])
    func anImpossibleSelectionIsAUsageError(arguments: [String], message: String) async throws {
        let run = try await ChunkctlRun.run(["prefetch", "--socket", "/nonexistent"] + arguments)
        #expect(run.status == 2 && run.errors.contains(message), "\(run.errors)")
    }

    @Test func theCallersTokenIsSentOnlyWithAHubReference() async throws {
        let agent = try await ScriptedAgent()
        let home = try TemporaryDirectory(prefix: "chunkctl-hub")
        try home.write(".cache/huggingface/token", "hf_file\n")
        func sent(_ reference: String, _ environment: [String: String]) async throws -> HubOverrides? {
            let run = try await ChunkctlRun.run(
                "prefetch", reference, "--socket", agent.socket,
                environment: environment.merging(["HOME": home.path]) { $1 })
            #expect(run.status == 0 && !(run.output + run.errors).contains("hf_"), "\(run.errors)")
            return agent.hub
        }
        let own = ["HF_TOKEN": "hf_variable", "HF_ENDPOINT": "https://hub.example"]
        #expect(try await sent("hf://org/model", [:]) == HubOverrides(token: "hf_file"))
        #expect(try await sent("hf://org/model", own) == .init(token: "hf_variable", endpoint: "https://hub.example"))
        #expect(try await sent("r.example/a:1", own) == nil)
        await agent.end()
    }

    @Test func aSupportBundleHasNoToken() async throws {
        let files = try TemporaryDirectory(prefix: "chunkctl-hub")
        let run = try await ChunkctlRun.run(
            "support-bundle", files.path + "/bundle", "--journal-lines", "0", "--socket", "/nonexistent",
            environment: ["HF_TOKEN": "s3cret", "CHUNKD_STATE_DIR": files.path, "CHUNKD_METRICS_ADDRESS": "off"])
        #expect(run.status == 0, "\(run.errors)")
        let text = try await ChunkctlRun.start(URL(filePath: "/bin/tar"), ["-xzOf", files.path + "/bundle"], [:]).output
        #expect(text.contains("hub.tokenFile") && !text.contains("s3cret"))
    }

    @Test(.enabled(if: canMount, "needs root and /usr/bin/mkfs.erofs"))
    func aPersistentModelKeepsItsCommitSelectionAndEndpointButNotItsToken() async throws {
        let gate = try MountRoundTripTests.GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let (table, config) = (gate.directory + "/fstab", gate.directory + "/chunkd.yaml")
        try Data("stateDir: \(gate.directory)\ncontrolSocket: \(agent.socket)\n".utf8).write(to: URL(filePath: config))
        func mount(from endpoint: String) async throws -> ChunkctlRun {
            try await ChunkctlRun.run(
                "mount", "--persist", "--include", "a b,*", "hf://org/model", gate.target, "--config", config,
                environment: ["LIBMOUNT_FSTAB": table, "HF_TOKEN": "s3cret", "HF_ENDPOINT": endpoint])
        }
        let refused = try await mount(from: "https://user:s3cret@hub.example")
        #expect(refused.status != 0 && !refused.errors.contains("s3cret") && agent.asked.isEmpty, "\(refused.errors)")

        let run = try await mount(from: "https://hub.example")
        #expect(run.status == 0 && run.errors.contains("downloading 25%, 256 MiB of 1 GiB"), "\(run.errors)")
        let pinned = "\(Self.pinned)?include=a%20b%2C*"
        #expect(run.output.hasSuffix("commit:     \(ScriptedAgent.commit)\nreference:  \(pinned)\n"))
        #expect(agent.hub?.token == "s3cret")
        #expect(try !String(contentsOfFile: table, encoding: .utf8).contains("s3cret"))

        try Mount.unmount(gate.target)
        let said = try gate.mountByTable(table)
        #expect(said.replacing("downloading 25%, 256 MiB of 1 GiB\n", with: "") == "hello", "\(said)")
        #expect(agent.asked.last == "mount \(pinned)")
        #expect(agent.hub?.endpoint == "https://hub.example")
        await agent.end()
    }

    @Test(.enabled(if: canMount, "needs root and /usr/bin/mkfs.erofs"))
    func aPinnedModelIsNeverReplacedByTheAgentsChoice() async throws {
        let gate = try MountRoundTripTests.GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        func mount(_ reference: String) async throws -> ChunkctlRun {
            try await ChunkctlRun.run(
                "mount", reference, gate.target, "--socket", agent.socket, "-o", "json", environment: gate.environment)
        }
        let other = try await mount("hf://org/model@sha256:" + String(repeating: "ab", count: 32))
        #expect(other.status == 1 && other.errors.contains("nothing was bound"), "\(other.errors)")
        let answer = try JSONValue(try await mount(Self.pinned).output)
        #expect(answer["commit"] == .text(ScriptedAgent.commit) && answer["pinnedReference"] == .text(Self.pinned))
        #expect(try AnswerSchema.read().problems(of: answer, as: "mount") == [])
        await agent.end()
    }

    @Test(arguments: [
        ("mount --revision v2 hf://o/m /mnt/m", "hf://o/m@v2"), ("prefetch hf://o/m --revision=v2", "hf://o/m@v2"),
        ("mount --include a b hf://o/m /mnt/m", "--include 'a' --include 'b'"),
        ("mount hf://o/m /mnt/m --exclude a b c", "--exclude 'a' --exclude 'b'"),
        ("image ls --include a b hf://o/m", "--include 'a' --include 'b'"),
        ("mount --include a dir hf://o/m", "the image comes first"),
        ("mount --persist https://huggingface.co/o/m/tree/v2 /mnt/m", "hf://o/m@v2"),
    ])
    func aUsageErrorSaysWhatToType(line: String, advice: String) async throws {
        let words: [String] = line.split(separator: " ").map { String($0) }
        let run = try await ChunkctlRun.run(words + ["--socket", "/nonexistent"])
        #expect(run.status == 2 && run.errors.contains(advice), "\(run.errors)")
    }
}
