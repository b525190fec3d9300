import ChunkCore
import Foundation
import Integrity
import TestSupport
import Testing

@testable import ControlTool

@Suite(.timeLimit(.minutes(2))) struct EarlierReleaseOutputTests {
    @Test func aHostsFileWithOtherCommentsIsCurrent() throws {
        let body: String = """
            # Made by `chunkctl mirror install`; `chunkctl mirror remove` takes it away unless somebody has changed it.
            # Pulls of r.example by digest go to chunkd first; tags, and whatever chunkd has not got, to the registry.
            server = "https://r.example"

            [host."http://127.0.0.1:4712"]
              capabilities = ["pull"]

            """
        let files: TemporaryDirectory = try TemporaryDirectory()
        let sum: Digest = SHA256.hash(Array(body.utf8))
        try files.write(
            "r.example/hosts.toml",
            "# chunkctl mirror 1, directories made: 1, checksum of what follows: \(sum)\n\(body)")
        var file: HostsFile = HostsFile(
            registry: "r.example", server: "https://r.example", caFile: "", endpoint: "http://127.0.0.1:4712",
            madeDirectories: 0)
        #expect(try HostsDirectory(files.path).find(file) == .ours(isCurrent: true))
        file.server = ""
        #expect(try HostsDirectory(files.path).find(file) == .ours(isCurrent: true))
        file.server = "http://r.example"
        #expect(try HostsDirectory(files.path).find(file) == .ours(isCurrent: false))
        file.server = "https://r.example"
        file.caFile = "/etc/ca.crt"
        #expect(try HostsDirectory(files.path).find(file) == .ours(isCurrent: false))
    }

    @Test func doctorReportsWarningsOfTheConfigurationAndStillHasBuildTools() async throws {
        let files: TemporaryDirectory = try TemporaryDirectory()
        let run: ChunkctlRun = try await ChunkctlRun.run(
            "doctor", "-o", "json",
            environment: [
                "CHUNKD_CLUSTER_UNSHARED": "r.example/app:1", "CHUNKD_RUN_DIR": files.path,
                "CHUNKD_STATE_DIR": files.path,
            ])
        let checks: [[String: String]] = try #require(try run.json()["checks"] as? [[String: String]])
        #expect(checks.first { $0["name"] == "configuration" }?["found"]?.hasSuffix("write r.example/app") == true)
        #expect(checks.first { $0["name"] == "build tools" }?["status"] == "ok")
    }
}
