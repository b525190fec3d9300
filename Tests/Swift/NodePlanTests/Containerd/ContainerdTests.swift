import NodePlan
import TOMLReading
import Testing

@testable import NodeTestSupport

@Suite struct ContainerdTests {
    private let settings = ContainerdSettings(
        socket: "/run/s.sock", stateDirectory: "/var/lib/s", hasClass: true, isDefault: true,
        hostsDirectory: "/opt/hosts")

    @Test func aConfigurationSurvivesBeingWritten() throws {
        let tree = try TOML(
            parsing: #"""
                text = "a \"b\" \\ \n \u0001 é"
                numbers = [-999, 0.02, 1e-05, 9223372036854775807]
                mixed = [1, {a = [true]}]
                [empty]
                [plugins.'a.b'."*"]
                [[list]]
                [[list]]
                inner.key = ''
                """#)
        #expect(try TOML(parsing: tree.document) == tree)
        #expect(tree[["list"]]?.items.count == 2 && tree[["plugins", "a.b", "*"]] == .table([:]))
        #expect(throws: InstallError("line 1: malformed TOML")) { try TOML(parsing: "password = secret") }
    }

    @Test(arguments: Layout.all) func containerdTellsTheSnapshotterAboutImages(layout: Layout) throws {
        let node = try layout.config()
        let derived = ContainerdConfig(try Derivation(node, settings).config)
        // Only these use the transfer service, which runs image verifiers.
        let transfers = [Layout.kubeadm.name, Layout.azureLinux.name].contains(layout.name)
        let unpacked = derived.tree[["plugins", "io.containerd.transfer.v1.local", "unpack_config"]]?.items ?? []
        #expect(unpacked.map { $0[["snapshotter"]]?.scalar } == (transfers ? ["overlayfs", "chunkd"] : []))
        #expect(derived.value(node.images + ["disable_snapshot_annotations"]) == "\(transfers)")
        #expect((derived.tree[["proxy_plugins", "chunkd", "capabilities"]] != nil) == node.isModern)
        #expect(derived.value(node.runtimes + ["chunkd", "options", "SystemdCgroup"]) == "true")
        #expect(
            derived.tree[node.runtimes]?.entries.values.contains { $0[["snapshotter"]]?.scalar == "overlayfs" } == false
        )
    }

    @Test(arguments: ["5s", "2s", "1m"]) func theNodeKeepsItsWaitForAShim(own: String) throws {
        let name = "io.containerd.timeout.shim.load"
        let node = try Layout(name: "", settings: "[timeouts]\n'\(name)' = '\(own)'").config()
        #expect(try Derivation(node, settings).config[["timeouts", name]]?.scalar == own)
    }

    @Test func aHostLosesOnlyTheWaitThatWasDerivedForIt() throws {
        let name = "io.containerd.timeout.shim.load"
        func config(_ wait: String) throws -> TOML {
            try Derivation(Layout(name: "", settings: "[timeouts]\n'\(name)' = '\(wait)'").config(), settings).config
        }
        let header =
            "# Derived by chunkd at each start of containerd. Change the node's own configuration, not this file.\n"
        let longer = try config("20s").document
        for replaced in [nil, "version = 2\n", header + longer] {
            let migrated = try #require(NodeMigrations.withDefaultShimWait(header + longer, replaced: replaced))
            #expect(try TOML(parsing: migrated) == config("5s") && migrated.hasPrefix(Derivation.hostHeader))
        }
        for own in [longer, Derivation.hostHeader + longer, header + (try config("1m").document)] {
            #expect(NodeMigrations.withDefaultShimWait(own, replaced: nil) == nil)
        }
        #expect(NodeMigrations.withDefaultShimWait(header + longer, replaced: "[timeouts]\n  '\(name)' = '20s'") == nil)
    }

    @Test func containerdKeepsItsDefaultEntryForEROFSImages() throws {
        func entries(_ text: String) throws -> [TOML] {
            let config = try Derivation(Layout(name: "", release: "2.3.4", settings: text).config(), settings).config
            return config[["plugins", "io.containerd.transfer.v1.local", "unpack_config"]]?.items ?? []
        }
        let defaults = try entries("version = 4")
        try #require(defaults.map { $0[["snapshotter"]]?.scalar } == ["overlayfs", "erofs", "chunkd"])
        #expect(defaults[1][["platform"]]?.scalar?.hasPrefix("linux(+erofs)/") == true)
        #expect(defaults[1][["optional"]] == .literal("true"), "most nodes cannot load that snapshotter")
        let own = try entries(
            "version = 4\n[[plugins.'io.containerd.transfer.v1.local'.unpack_config]]\nsnapshotter = 'native'")
        #expect(own.map { $0[["snapshotter"]]?.scalar } == ["native", "chunkd"])
    }

    @Test func pullsTakeOneCompressionUnlessTheNodeVerifiesImages() throws {
        let text = """
            [plugins.'io.containerd.transfer.v1.local']
            max_concurrent_unpacks = 1
            max_concurrent_downloads = 8
            concurrent_layer_fetch_buffer = 4096
            sync_fs = true
            enforce_destination_policy = false
            """
        let node = try Layout(name: "", release: "2.4.4", settings: text).config()
        let local = ContainerdConfig(try Derivation(node, settings).config)
        let expected: [String: String] = [
            "use_local_image_pull": "true", "disable_snapshot_annotations": "false", "max_concurrent_downloads": "8",
            "concurrent_layer_fetch_buffer": "4096", "image_pull_with_sync_fs": "true",
            "enforce_local_pull_destination_policy": "false",
        ]
        for (name, value) in expected { #expect(local.value(node.images + [name]) == value, "\(name)") }
        #expect(local.value(["proxy_plugins", "chunkd", "exports", "enable_remote_snapshot_annotations"]) == "true")

        var registered: ContainerdSettings = settings
        registered.isDefault = false
        for kept in [try Derivation(node, settings, hasVerifiers: true), try Derivation(node, registered)] {
            #expect(!kept.leavesTransferService)
            #expect(expected.keys.allSatisfy { kept.changes[node.images + [$0]] == nil })
        }
    }

    @Test func theDefaultsDoNotReplaceAMissingConfigurationFile() throws {
        for arguments in [["--config", "/late.toml"], ["-c=/late.toml"]] {
            let command = ["containerd"] + arguments
            try ContainerdConfig.requireFile(of: command) { $0 == "/late.toml" }
            #expect(throws: InstallError("containerd's configuration file /late.toml does not exist")) {
                try ContainerdConfig.requireFile(of: command) { _ in false }
            }
        }
        try ContainerdConfig.requireFile(of: ["containerd"]) { _ in false }
    }

    @Test func inlineHostsKeepTheirMeaning() throws {
        let layout = Layout(
            name: "", release: "1.7.24",
            settings: """
                [REGISTRY.mirrors]
                "docker.io".endpoint = ["https://mirror.gcr.io", "https://registry-1.docker.io"]
                "own.test".endpoint = ["http://own.test", "localhost:5000/cache/v2"]
                "*".endpoint = ["all.test"]
                [REGISTRY.configs."secure.test:443"]
                tls = {ca_file = "/ca", cert_file = "/c", key_file = "/k", insecure_skip_verify = false}
                auth.password = "secret"
                [REGISTRY.configs."all.test"]
                tls = {ca_file = "", insecure_skip_verify = true}
                """)
        let node = try layout.config()
        let pulls = "capabilities = [\"pull\", \"resolve\"]\n"
        let all = "\n[host.\"https://all.test\"]\n\(pulls)skip_verify = true\n"
        #expect(
            InlineHosts(node)?.files == [
                "docker.io": "server = \"https://registry-1.docker.io\"\n\n[host.\"https://mirror.gcr.io\"]\n\(pulls)",
                "own.test":
                    "server = \"http://localhost:5000/cache/v2\"\noverride_path = true\n\n[host.\"http://own.test\"]\n\(pulls)",
                "_default": all,
                "all.test": "server = \"https://all.test\"\nskip_verify = true\n",
                "secure.test:443":
                    "server = \"https://secure.test:443\"\nca = \"/ca\"\nclient = [[\"/c\", \"/k\"]]\n\(all)",
            ])
        let derived = ContainerdConfig(try Derivation(node, settings).config)
        #expect(
            !derived.hasInlineHosts
                && derived.value(node.registry + ["configs", "secure.test:443", "auth", "password"]) == "secret")
    }

    @Test(arguments: ["[REGISTRY.mirrors.'../etc']", "[REGISTRY.mirrors.'a.test'.rewrite]\n'^a' = 'b'"])
    func inlineHostsWithoutSuchAFormStay(text: String) throws {
        let derived = ContainerdConfig(try Derivation(Layout(name: "", settings: text).config(), settings).config)
        #expect(derived.hasInlineHosts && derived.hostsPath == nil)
    }

    @Test func onlyWorkInProgressDelaysARestart() {
        let (sandbox, pull) = (String(repeating: "a", count: 64), "123456789-A-c_")
        let cases: [(String?, (inout Activity) -> Void)] = [
            (nil, { _ in }),
            ("pulled", { $0.leases = [.init(pull, age: 1)] }),
            ("pulled", { ($0.leases, $0.downloads) = ([.init(pull, age: 5000)], [.init("layer", age: 2)]) }),
            (
                "pulled",
                { ($0.leases, $0.snapshots) = ([.init(pull, age: 900)], [.init("extract-1 sha256:a", age: 600)]) }
            ),
            // The leftovers of a cancelled pull, and of one that a restart has killed.
            (nil, { ($0.leases, $0.downloads) = ([.init(pull, age: 900)], [.init("layer", age: 301)]) }),
            (nil, { ($0.uptime, $0.leases, $0.downloads) = (3, [.init(pull, age: 9)], [.init("layer", age: 4)]) }),
            (nil, { $0.leases = [.init("chunkd-adopt", age: 1)] }),
            ("created", { $0.leases = [.init(sandbox, age: 1)] }),
            ("created", { $0.containers = [.init("c", age: 1)] }),
            (
                nil,
                {
                    ($0.containers, $0.leases, $0.started) = (
                        [.init("c", age: 1)], [.init(sandbox, age: 1)], ["c", sandbox]
                    )
                }
            ),
            (nil, { $0.containers = [.init("c", age: 121)] }),
            ("starting", { $0.emptyPods = [.init(sandbox, age: 1)] }),
            (nil, { $0.emptyPods = [.init(sandbox, age: 31)] }),
        ]
        for (reason, change) in cases {
            var activity = Activity()
            activity.uptime = 10_000
            change(&activity)
            #expect(activity.reasonToWait?.words.last == reason, "\(activity)")
        }
    }
}
