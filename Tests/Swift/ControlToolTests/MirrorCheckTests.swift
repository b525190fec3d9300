import ControlAPI
import NodePlan
import Settings
import TestSupport
import Testing

@testable import ControlTool

@Suite struct MirrorCheckTests {
    private static let images = "io.containerd.cri.v1.images"

    private func containerd(
        _ plugin: String, _ path: String, version: String = "", settings: String = ""
    ) -> ContainerdConfiguration {
        let dump: String = """
            version = \(plugin == Self.images ? 3 : 2)
            [plugins.'\(plugin)']
            \(settings)
            [plugins.'\(plugin)'.registry]
              config_path = '\(path)'
            """
        return ContainerdConfiguration(dump: dump, version: version)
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
        #expect(containerd(Self.images, "", version: line).hostsLookup.directories.count == count)
    }

    @Test(arguments: ["", "/etc/containerd/certs.d:/etc/docker/certs.d"])
    func theTransferServiceReadsNoList(path: String) throws {
        let defaults: String = """
            use_local_image_pull = false
            disable_snapshot_annotations = true
            discard_unpacked_layers = false
            max_concurrent_downloads = 3
            image_pull_with_sync_fs = false
            """
        var settings = AgentSettings.defaults
        settings.mirror.enabled = true
        let directory: String = "/etc/containerd/certs.d"
        let listing = containerd(Self.images, path, version: "2.3.4", settings: defaults)
        let check = try #require(MirrorCheck.run(listing, settings))
        #expect(check.status == .warn && check.found.contains("a list of directories"))
        #expect(check.advice.hasPrefix("set config_path = \"\(directory)\" in"))
        #expect(MirrorCheck.advice(listing, toRead: directory)?.hasSuffix(check.advice) == true)

        let local: String = defaults.replacing("pull = false", with: "pull = true")
        for (path, settings) in [(directory, defaults), (path, local)] {
            let mended = containerd(Self.images, path, version: "2.3.4", settings: settings)
            #expect(MirrorCheck.advice(mended, toRead: directory) == nil)
            #expect(MirrorCheck.advice(mended, toRead: "/other") == "use --certs-dir \(directory), its config_path")
        }
    }
}
