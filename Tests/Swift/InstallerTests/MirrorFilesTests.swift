import LinuxSystem
import NodePlan
import TestSupport
import Testing

@testable import Installer

@Suite struct MirrorFilesTests {
    @Test func aNodeRemovesOnlyWhatWasAddedForTheMirror() throws {
        let root = try TemporaryDirectory()
        let own = "server = 'https://a.example'\n"
        for scope in HostsEntry.Scope.allCases {
            let entry = String(decoding: HostsEntry.marking("[host.'http://[::1]:1']\n", scope: scope), as: UTF8.self)
            try root.write("etc/containerd/certs.d/\(scope)/hosts.toml", (scope == .lines ? own : "") + entry)
        }
        let files = NodeFiles(root: root.path)
        try MirrorFiles(paths: Paths(directory: "/opt/chunkd"), files: files, log: InstallLog()).remove()
        #expect(try Directory.names(root.path + Paths.registries) == ["file", "lines"])
        #expect(files.names(Paths.registries + "/file").isEmpty)
        #expect(files.text(Paths.registries + "/lines/hosts.toml") == own)
    }
}
