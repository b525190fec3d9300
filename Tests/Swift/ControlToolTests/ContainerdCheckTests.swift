import ControlAPI
import ControlTool
import TestSupport
import Testing

@Suite struct ContainerdCheckTests {
    private static let socket = "/run/chunkd/snapshotter.sock"
    /// As `containerd config dump` of 1.7 and of 2.x print it, in part.
    private static let plugin = """
        [proxy_plugins]
          [proxy_plugins.chunkd]
            type = "snapshot"
            address = "\(socket)"
            [proxy_plugins.chunkd.exports]
              root = "/var/lib/chunkd"
        """
    private static let version2 = """
        version = 2
        [plugins]
          [plugins."io.containerd.grpc.v1.cri"]
            [plugins."io.containerd.grpc.v1.cri".containerd]
              disable_snapshot_annotations = false
              snapshotter = "overlayfs"
              [plugins."io.containerd.grpc.v1.cri".containerd.runtimes]
                [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.chunkd]
                  snapshotter = "chunkd"
                [plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
                  snapshotter = ""

        """
    private static let version3 = """
        version = 3
        [plugins]
          [plugins.'io.containerd.cri.v1.images']
            snapshotter = 'overlayfs'
            disable_snapshot_annotations = false
            [plugins.'io.containerd.cri.v1.images'.runtime_platforms]
              [plugins.'io.containerd.cri.v1.images'.runtime_platforms.chunkd]
                platform = ''
                snapshotter = 'chunkd'
          [plugins.'io.containerd.cri.v1.runtime']
            [plugins.'io.containerd.cri.v1.runtime'.containerd.runtimes.chunkd]
              runtime_type = 'io.containerd.runc.v2'
              snapshotter = 'chunkd'

        """

    private func judge(_ text: String, socket: String? = socket, startsWithNode: Bool? = true) -> DoctorCheck? {
        ContainerdCheck.judge(ContainerdConfiguration(dump: text), socket: socket, startsWithNode: startsWithNode)
    }

    @Test(arguments: [version2, version3]) func aRuntimeHandlerAloneIsReported(text: String) {
        let check = judge(text + Self.plugin, startsWithNode: false)
        #expect(check?.status == .warn && check?.advice.hasPrefix("make it the default") == true)
    }

    @Test func verifiersThatLocalPullsSkipAreReported() throws {
        let directory = try TemporaryDirectory()
        let verifiers: String = "[plugins.'io.containerd.image-verifier.v1.bindir']\nbin_dir = '\(directory.path)'\n"
        func text(isLocal: Bool) -> String {
            Self.version3.replacing("'overlayfs'", with: "'chunkd'\nuse_local_image_pull = \(isLocal)") + verifiers
                + Self.plugin
        }
        #expect(judge(text(isLocal: true))?.status == .ok)
        try directory.write("verify", "")
        #expect(judge(text(isLocal: true))?.found.contains("does not run the image verifiers") == true)
        #expect(judge(text(isLocal: false))?.status == .ok)
    }

    @Test(arguments: [version2, version3]) func aNodeThatWouldLockItselfOutIsRecognised(text: String) {
        let text = text.replacing("overlayfs", with: "chunkd") + Self.plugin
        let check = judge(text, startsWithNode: false)
        #expect(check?.status == .fail && check?.advice.contains("systemctl enable chunksnap") == true)
        #expect(judge(text)?.status == .ok)
        // No information is no accusation.
        #expect(judge(text, startsWithNode: nil)?.status == .ok)
    }

    @Test func aContainerdThatDoesNotKnowChunkdIsRecognised() {
        // A file of version 3 with the tables of version 2: containerd leaves them out of what it dumps.
        let check = judge("version = 3\n[plugins.'io.containerd.cri.v1.images']\n  snapshotter = 'overlayfs'\n")
        #expect(check?.status == .fail && check?.found == "is not configured with the snapshotter chunkd")
        #expect(judge("version = 3\n", socket: nil) == nil, "chunkd serves no containers, and need not")
        #expect(judge(Self.version3 + Self.plugin, socket: nil)?.status == .fail)
        #expect(
            judge(Self.version3 + Self.plugin, socket: "/run/other.sock")?.advice.contains("/run/other.sock") == true)
    }

    @Test func whatMakesImagesFailIsRecognised() {
        let version2 = Self.version2.replacing("overlayfs", with: "chunkd")
        let version3 = Self.version3.replacing("overlayfs", with: "chunkd")
        let silent = (version3 + Self.plugin).replacing("annotations = false", with: "annotations = true")
        #expect(judge(silent)?.advice.contains("disable_snapshot_annotations") == true)
        #expect(judge(silent + "\n  enable_remote_snapshot_annotations = \"true\"")?.status == .ok)
        let rebase = Self.plugin.replacing("type =", with: "capabilities = [\"rebase\"]\n type =")
        #expect(judge(version3 + rebase)?.status == .fail)
        let remap = Self.plugin.replacing("type =", with: "capabilities = [\"remap-ids\"]\n type =")
        #expect(judge(version3 + remap)?.status == .ok)
        #expect(judge(version2 + remap)?.advice.contains("remap-ids") == true)
        let rootless = Self.plugin.replacing("root =", with: "other =")
        #expect(judge(version3 + rootless)?.status == .warn)
        #expect(judge("version = 3\n" + Self.plugin)?.status == .warn, "known, and used by nothing")
    }
}
