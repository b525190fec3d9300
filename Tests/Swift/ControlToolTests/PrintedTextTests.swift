import ControlTool
import Foundation
import LinuxSystem
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(2))) struct PrintedTextTests {
    private let name: String = "f\u{1B}[31m\u{9B}\u{202E}\nchunkctl: done"

    private func isText(_ text: String) -> Bool { !text.unicodeScalars.contains { $0.controlsTerminal && $0 != "\n" } }

    @Test func aNameFromAnImageStaysTextInErrorsListsAndJSON() async throws {
        let files: TemporaryDirectory = try TemporaryDirectory()
        try files.write("tree/" + name, "x")
        try files.write("out/\(name)/in-the-way", "x")
        let image: String = "oci:\(files.path)/layout:1"
        try #require(try await ChunkctlRun.run("image", "build", files.path + "/tree", image).status == 0)
        let failed: ChunkctlRun = try await ChunkctlRun.run(
            "image", "extract", "--overwrite", image, files.path + "/out")
        #expect(failed.status == 1 && isText(failed.errors) && !failed.errors.contains("\nchunkctl: done"))
        #expect(failed.errors.contains(#"f\u001b[31m\u009b\u202e\u000achunkctl: done"#), "\(failed.errors)")
        #expect(try await ChunkctlRun.run("image", "ls", image).output == "f?[31m???chunkctl: done\n")
        let json: ChunkctlRun = try await ChunkctlRun.run("image", "ls", image, "-o", "json")
        #expect(isText(json.output))
        #expect((try json.json()["entries"] as? [[String: Any]])?.first?["path"] as? String == name)
    }

    @Test func aNameStaysTextInUsageErrorsAndLogs() async throws {
        let run: ChunkctlRun = try await ChunkctlRun.run("stat", "--output", name)
        #expect(run.status == 2 && isText(run.errors))
        let line: LogLine = LogLine(unixNanoseconds: 0, level: "info", logger: "a", message: name, metadata: [])
        #expect(isText(line.formatted(.text)) && isText(line.formatted(.json)))
    }

    @Test func helpHasGroupsAndAHintIsPrintedOnce() async throws {
        let help: String = try await ChunkctlRun.run("--help").output
        for group in ["IMAGE", "CACHE", "MONITORING", "TROUBLESHOOTING", "SETUP"] {
            #expect(help.contains("\n\(group) SUBCOMMANDS:\n"), "\(help)")
        }
        let run: ChunkctlRun = try await ChunkctlRun.run("gate-options", environment: ["CHUNKD_XYZZY_PLUGH": "1"])
        #expect(run.errors.ranges(of: "configuration.md").count == 1, "\(run.errors)")
    }

    @Test func aPathWithASpaceStaysOneOption() async throws {
        let environment: [String: String] = ["CHUNKD_STATE_DIR": "/data disk", "CHUNKD_SNAPSHOTTER_ENABLED": "True"]
        for command in ["gate-options", "snapshot-options"] {
            let words: String = try await ChunkctlRun.run(command, environment: environment).output
            #expect(words.hasPrefix("--state-dir file:///data%20disk --run-dir /run/chunkd "))
            let json: [String: Any] = try await ChunkctlRun.run(command, "-o", "json", environment: environment).json()
            #expect((json["arguments"] as? [String])?.prefix(2) == ["--state-dir", "/data disk"])
        }
    }
}
