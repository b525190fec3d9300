import NodePlan
import TestSupport
import Testing

@testable import ControlTool

/// The platforms' settings are those that decide where containerd looks for hosts.toml. cluster/kubernetes/layouts.sh
/// names their sources, and Tests/System/test_platforms.py compares such verdicts with real pulls.
@Suite struct ContainerdInspectorTests {
    private static let directory: String = "/etc/containerd/certs.d"
    private static let list: String = directory + ":/etc/docker/certs.d"
    private static let old: String = #"plugins."io.containerd.grpc.v1.cri""#
    private static let new: String = #"plugins."io.containerd.cri.v1.images""#
    private static let discarding: String = """
        version = 2
        [\(old).containerd]
        discard_unpacked_layers = true
        runtimes.runc.runtime_type = "io.containerd.runc.v2"

        """
    private static let eks: String = """
        version = 3
        [\(new)]
        discard_unpacked_layers = true
        registry.config_path = "\(list)"
        """

    private let root: TemporaryDirectory

    init() throws {
        root = try TemporaryDirectory()
        try root.write("etc/hostname", "node")
    }

    private func step(_ release: String, _ file: String?, hosts: String = directory) throws -> MissingStep? {
        if let file { try root.write("etc/containerd/config.toml", file) }
        var inspector = ContainerdInspector(root: root.path, hostsDirectory: hosts)
        let step: MissingStep? = try inspector.missingStep(runtime: "containerd://" + release)
        // The step is a metric's label and one line of `helm test`, so it stays short.
        #expect(step?.text.utf8.count ?? 0 <= 255)
        return step
    }

    @Test(arguments: [
        ("1.7.24", "version = 2", old, "no config_path"), ("2.1.9", "version = 3", new, "no config_path"),
        ("2.3.4", "version = 4\nimports = ['/etc/containerd/conf.d/*.toml']", new, "a list of directories"),
    ])
    func kubeadmNeedsOneDirectory(release: String, start: String, plugin: String, problem: String) throws {
        let file: String = "\(start)\n[\(plugin).registry]\nconfig_path = "
        let found = try #require(try step(release, file + "''"))
        #expect(found.problem.hasSuffix(problem))
        #expect(
            found.remedy == "set config_path = \"\(Self.directory)\" in [\(plugin).registry] of "
                + "/etc/containerd/config.toml, and restart containerd")
        #expect(try step(release, file + "'\(Self.directory)/'") == nil)
    }

    @Test func aDropInTurnsTheDestinationPolicyOff() throws {
        var inspector = ContainerdInspector(root: root.path, hostsDirectory: Self.directory)
        func switches(_ release: String) throws -> String? {
            try inspector.destinationSwitches(runtime: "containerd://" + release)?.text
        }
        let key: String = "enforce_local_pull_destination_policy"
        #expect(try switches("2.4.4")?.hasSuffix("\(key) = true\n") == true)
        try root.write("etc/containerd/conf.d/a.toml", "version = 3\n[\(Self.new)]\n\(key) = false")
        #expect(try switches("2.4.4")?.hasSuffix("\(key) = false\n") == true)
        #expect(try switches("2.1.9") == "")
        #expect(try switches("2.4.4-k3s1") == nil)
    }

    @Test func kindHasTheDefaultListAndLocalPulls() throws {
        #expect(try step("2.3.4", Self.discarding) == nil)
        #expect(try step("2.1.9", Self.discarding)?.remedy.contains("[\(Self.old).registry]") == true)
    }

    @Test func eksReadsItsListOnlyWhileItDiscardsLayers() throws {
        #expect(try step("1.7.27", Self.discarding + "[\(Self.old).registry]\nconfig_path = '\(Self.list)'") == nil)
        #expect(try step("2.1.4", Self.eks) == nil)
        let keeping: String = Self.eks.replacing("= true", with: "= false")
        #expect(try step("2.0.5", keeping) == nil)
        #expect(try step("2.1.4", keeping)?.problem.hasSuffix("a list of directories") == true)
    }

    @Test(arguments: [
        "use_local_image_pull = true", "disable_snapshot_annotations = false", "max_concurrent_downloads = 8",
        "image_pull_with_sync_fs = true", "registry.configs.'r.example'.auth.username = 'a'",
    ])
    func localPullsReadAList(setting: String) throws {
        #expect(try step("2.3.4", "version = 4\n[\(Self.new)]\n\(setting)") == nil)
    }

    @Test(arguments: [("1.7.28", old), ("2.0.0", new), ("2.3.4", new)])
    func aksHasOneDirectory(release: String, plugin: String) throws {
        #expect(try step(release, "version = 2\n[\(plugin).registry]\nconfig_path = '\(Self.directory)'") == nil)
    }

    @Test(arguments: ["1.7.28", "2.0.6", "2.3.4"])
    func gkeNeedsItsOwnHostsDirectory(release: String) throws {
        let registry: String = Self.discarding + "[\(Self.old).registry]\n"
        let inline: String = registry + "mirrors.'docker.io'.endpoint = ['https://mirror.gcr.io']"
        #expect(try step(release, inline)?.remedy.contains("GKE") == true)
        let path: String = "/etc/containerd/hosts.d"
        #expect(
            try step(release, registry + "config_path = '\(path)'")?.remedy.hasSuffix("hostsDir to \(path)") == true)
        #expect(try step(release, nil, hosts: path) == nil)
    }

    @Test(arguments: ["k3s", "rke2"])
    func embeddedContainerdHasItsOwnDirectory(name: String) throws {
        let hosts: String = "/var/lib/rancher/\(name)/agent/etc/containerd/certs.d"
        #expect(try step("2.1.5-k3s1", "version = 3", hosts: hosts) == nil)
        #expect(try step("2.1.5-k3s1", nil)?.remedy.contains("agent/etc/containerd/certs.d") == true)
    }

    @Test func containerdIgnoresMisplacedSettings() throws {
        let setting: String = "registry.config_path = '\(Self.directory)'"
        #expect(try step("2.1.9", "version = 3\n[\(Self.old)]\n\(setting)")?.remedy.contains(Self.new) == true)
        #expect(try step("1.7.24", "version = 2\n[\(Self.new)]\n\(setting)")?.remedy.contains(Self.old) == true)
        #expect(try step("2.3.4", Self.discarding.replacing("runtimes.", with: "other.")) != nil)
        #expect(try step("1.7.24", "[plugins.cri]\n\(setting)") == nil)
    }

    @Test func theLastImportDecides() throws {
        let main: String = "imports = ['conf.d/*.toml', 'config.toml']\n" + Self.eks
        try root.write("etc/containerd/conf.d/a.toml", "[\(Self.new)]\ndiscard_unpacked_layers = false")
        try root.write("etc/containerd/conf.d/z.old", "malformed")
        #expect(try step("2.3.4", main)?.remedy.contains("of /etc/containerd/config.toml") == true)
        try root.write("etc/containerd/conf.d/b.toml", "[\(Self.new).registry]\nconfig_path = '/a:/b'")
        #expect(try step("2.3.4", main)?.remedy.contains("[\(Self.new).registry] of /etc/containerd/conf.d/b") == true)
        try root.write("etc/containerd/conf.d/c.toml", "[\(Self.new).registry]\nconfig_path = '\(Self.directory)'")
        #expect(try step("2.3.4", main) == nil)
    }

    @Test(arguments: [
        ("2.2.10", false), ("2.3.8", false), ("2.3.9", true), ("2.4.3", false), ("v2.4.4-1", true), ("2.5.0", true),
    ])
    func dropInsAreLoadedWithoutImports(release: String, loads: Bool) throws {
        let table: String = "version = 3\n[\(Self.new).registry]\nconfig_path = "
        try root.write("etc/containerd/conf.d/a.toml", table + "'\(Self.directory)'")
        #expect(try (step(release, nil) == nil) == loads)
        #expect(try (step(release, table + "'/other'") == nil) == loads)
        for imports in ["[]", "['other.d/*.toml']"] {
            #expect(try step(release, "imports = \(imports)\n\(table)'/other'") != nil)
        }
        try root.write("etc/containerd/conf.d/b.toml", table + "'/other'")
        #expect(try (step(release, table + "'\(Self.directory)'") != nil) == loads)
    }

    @Test func anImportReplacesTheWholeSectionInVersion1_7() throws {
        let main: String =
            "version = 2\nimports = ['a.toml']\n[\(Self.old).registry]\nconfig_path = '\(Self.directory)'"
        try root.write("etc/containerd/a.toml", Self.discarding)
        #expect(try step("1.7.24", main)?.remedy.contains("of /etc/containerd/a.toml") == true)
        #expect(try step("2.1.9", main) == nil)
    }

    @Test func anotherRuntimeOrConfigurationIsNotJudged() throws {
        #expect(try step("2.3.4", nil)?.remedy.contains("a new /etc/containerd/config.toml") == true)
        #expect(try step("2.3.4", nil, hosts: "/etc/k0s/certs.d") == nil)
        #expect(try step("2.3.4", "disabled_plugins = ['cri']") == nil)
        var inspector = ContainerdInspector(root: root.path, hostsDirectory: Self.directory)
        try root.write("etc/containerd/config.toml", "")
        for runtime in ["", "cri-o://1.33.0"] { #expect(try inspector.missingStep(runtime: runtime) == nil) }
    }

    @Test(arguments: [
        "version = ", "imports = ['/usr/share/*.toml']", "imports = ['missing.toml']", "imports = ['*/a.toml']",
        "imports = [\(String(repeating: "'config.toml',", count: ContainerdInspector.maxFiles))]",
    ])
    func anIncompleteViewGivesNoVerdict(file: String) {
        #expect(throws: (any Error).self) { try step("2.3.4", file) }
    }
}
