import ControlAPI
import Settings
import TestSupport
import Testing

@testable import ControlTool

@Suite struct MirrorCheckTests {
    private static let images = "io.containerd.cri.v1.images"

    private func containerd(_ plugin: String, _ path: String, version: String = "") -> ContainerdConfiguration {
        ContainerdConfiguration(
            dump: "[plugins.'\(plugin)']\n[plugins.'\(plugin)'.registry]\n  config_path = '\(path)'\n", version: version
        )
    }

    @Test(arguments: ["io.containerd.grpc.v1.cri", "io.containerd.cri.v1.images"])
    func theMirrorMustBeInAFileThatContainerdReads(plugin: String) throws {
        let files = try TemporaryDirectory(prefix: "mirror-check")
        var settings = AgentSettings.defaults
        #expect(MirrorCheck.run(containerd(plugin, ""), settings) == nil)
        settings.mirror.enabled = true
        settings.mirror.registries = ["r.example:5000"]
        #expect(MirrorCheck.run(ContainerdConfiguration(dump: ""), settings) == nil)
        let unset = try #require(MirrorCheck.run(containerd(plugin, ""), settings))
        #expect(unset.status == .warn && unset.advice.contains("config_path") && unset.advice.contains(plugin))

        let both = containerd(plugin, "\(files.path)/a:\(files.path)/b")
        #expect(MirrorCheck.run(both, settings)?.advice == "run chunkctl mirror install --certs-dir \(files.path)/a")
        try files.write("b/_default/hosts.toml", "[host.\"http://\(settings.mirror.listen)\"]\n")
        #expect(MirrorCheck.run(both, settings)?.status == .ok)
        try files.write("a/r.example_5000_/hosts.toml", "[host.\"https://other.example\"]\n")
        #expect(MirrorCheck.run(both, settings)?.status == .warn)
    }

    @Test(arguments: [("v2.1.9", 0), ("2.2.0~ds1", 2), ("v3.0.0", 2), ("", 0)])
    func newerVersionsHaveDefaultDirectories(version: String, count: Int) {
        let line = "containerd github.com/containerd/containerd/v2 \(version)"
        #expect(containerd(Self.images, "", version: line).hostsDirectories.count == count)
    }
}
