import Foundation
import LinuxSystem
import TestSupport
import Testing

/// Completions that a shell offers for images and directories.
@Suite(.timeLimit(.minutes(2))) struct CompletionTests {
    /// Runs the command that ArgumentParser's scripts run when the user presses Tab after `chunkctl COMMAND`.
    private func offered(_ command: String, environment: [String: String]) async throws -> ChunkctlRun {
        try await ChunkctlRun.run(
            "---completion", command, "--", "positional@0", "2", "0", "chunkctl", command, "", environment: environment)
    }

    @Test func imagesOnTheNodeAreOffered() async throws {
        let agent = try await ScriptedAgent()
        for command in ["mount", "prefetch", "verify", "pin", "unpin", "explain"] {
            let run = try await offered(command, environment: ["CHUNKD_CONTROL_SOCKET": agent.socket])
            #expect(run.status == 0 && run.output == "r.example/a:1\n" && run.errors.isEmpty, "\(command): \(run)")
        }
        await agent.end()
    }

    @Test func withoutAnAnswerNothingIsOfferedAndNothingSaid() async throws {
        let files = try TemporaryDirectory(prefix: "chunkctl-silent")
        // It takes connections and says nothing.
        let silent = try StreamListener.listen(path: files.path + "/silent")
        for environment in [
            ["CHUNKD_CONTROL_SOCKET": files.path + "/silent"], ["CHUNKD_CONTROL_SOCKET": "/nonexistent/control.sock"],
            ["CHUNKD_FETCH_PARALLEL": "many"],
        ] {
            let start = ContinuousClock.now
            let run = try await offered("pin", environment: environment)
            #expect(run.status == 0 && run.output == "\n" && run.errors.isEmpty, "\(run)")
            #expect(ContinuousClock.now - start < .seconds(20))
        }
        withExtendedLifetime(silent) {}
    }

    @Test(.enabled(if: canMount, "needs root and /usr/bin/mkfs.erofs"))
    func directoriesWithImagesAreOffered() async throws {
        let gate = try MountRoundTripTests.GateMount()
        let agent = try await ScriptedAgent(mountPath: gate.mount)
        let mounted = try await ChunkctlRun.run(
            "mount", "r.example/a:1", gate.target, "--socket", agent.socket, environment: gate.environment)
        #expect(mounted.status == 0, "\(mounted.errors)")
        await agent.end()
        let lines = try await offered("umount", environment: gate.environment).output.split(separator: "\n")
        #expect(lines.contains { $0 == gate.target } && !lines.contains { $0 == gate.mount }, "\(lines)")
    }

    /// As bash has them: it breaks words at colons.
    @Test(arguments: [
        (["r.ex"], "r.example/a:1"), (["r.example/a", ":"], "1"), (["r.example/a", ":", "1"], "1"),
        (["r.example/b", ":"], ""),
    ])
    func bashCompletesReferencesWithColons(typed: [String], offered: String) async throws {
        let agent = try await ScriptedAgent()
        let files = try TemporaryDirectory(prefix: "chunkctl-bash")
        try files.write("completion", try await ChunkctlRun.run("completions", "bash").output)
        let script = """
            . '\(files.path)/completion'
            COMP_LINE='chunkctl prefetch \(typed.joined())'
            COMP_POINT=${#COMP_LINE}
            COMP_WORDS=(chunkctl prefetch \(typed.joined(separator: " ")))
            COMP_CWORD=\(1 + typed.count)
            "$(complete -p chunkctl | sed -E 's/.* -F ([^ ]+) .*/\\1/')" chunkctl
            echo "${COMPREPLY[*]}"
            """
        let programs = URL(filePath: Programs.path("chunkctl")).deletingLastPathComponent().path
        let run = try await ChunkctlRun.start(
            URL(filePath: "/bin/bash"), ["-c", script],
            ["PATH": programs + ":/usr/bin:/bin", "CHUNKD_CONTROL_SOCKET": agent.socket])
        #expect(run.status == 0 && run.output == offered + "\n" && run.errors.isEmpty, "\(run)")
        await agent.end()
    }
}
