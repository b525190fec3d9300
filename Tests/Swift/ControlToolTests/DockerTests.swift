import ChunkCore
import ControlAPI
import RegistryClient
import Settings
import Testing

@testable import ControlTool

/// The pure parts of `chunkctl docker` and `chunkctl layers`. Tests/System/docker runs the rest.
@Suite struct DockerTests {
    private static let daemon = "/etc/docker/daemon.json"
    private static let containerd = "/etc/containerd/config.toml"

    private func host(
        _ containerd: DockerHost.Containerd = .service(configFile: containerd, knownSocket: nil),
        files: [String: String] = [:], security: String = "name=seccomp"
    ) throws -> DockerHost {
        let info = """
            {"ServerVersion": "28.5.2", "Driver": "overlay2", "DockerRootDir": "/data/docker", "Images": 2,
             "Containers": 1, "ContainersStopped": 1, "SecurityOptions": ["\(security)"], "Plugins": {"Authorization": null},
             "Containerd": {"Address": "/run/c.sock", "Namespaces": {"Containers": "moby"}}}
            """
        return DockerHost(
            info: try DockerInfo(json: Array(info.utf8)), daemonFile: Self.daemon, containerd: containerd,
            snapshotter: try SettingsLoader(defaultFile: "/nonexistent").load().snapshotter,
            chunkctl: "/usr/bin/chunkctl", files: files)
    }

    private func plan(_ host: DockerHost) throws -> DockerPlan {
        try DockerPlan(host, dockerSocket: "/run/docker.sock")
    }

    @Test func otherSettingsKeepTheirValues() throws {
        let text = """
            {
              "labels": ["a=\\"}\\\\", "b"], "mtu": 1.50e3, "storage-driver": "overlay2",
              "features": { "cdi": true },
              "authorization-plugins": ["opa"]
            }
            """
        let expected = """
            {
              "labels": ["a=\\"}\\\\", "b"], "mtu": 1500, "storage-driver": "chunkd",
              "features": { "cdi": true, "containerd-snapshotter": true, "lazy-pull": true },
              "authorization-plugins": ["opa", "chunkd"], "containerd": "/run/c.sock"
            }
            """
        let added = try #require(DaemonFile.adding(to: text, containerd: "/run/c.sock"))
        let members = try #require(DaemonFile.members(of: added))
        #expect(members == DaemonFile.members(of: expected))
        let removed = try #require(DaemonFile.removing(from: added, original: text, containerd: "/run/c.sock"))
        #expect(DaemonFile.members(of: removed) == DaemonFile.members(of: text))
    }

    @Test(arguments: [
        "9007199254740993", "-9223372036854775808", "18446744073709551615", "123456789012345678901234567890", "0.1",
        "12345678901234567.5", "0.12345678901234567890123", "1e+300",
    ])
    func aNumberKeepsItsDigits(number: String) {
        #expect(DaemonFile.adding(to: #"{"a": \#(number)}"#, containerd: nil)?.contains(": \(number),") == true)
    }

    @Test(arguments: ["", "{}", "\u{FEFF}{ }", #"{"features": null, "authorization-plugins": null}"#])
    func anEmptyFileGetsAllSettings(text: String) throws {
        let file = try #require(DaemonFile.adding(to: text, containerd: nil).flatMap(DaemonFile.members))
        #expect(file["storage-driver"]?.string == "chunkd" && file["authorization-plugins"]?.strings == ["chunkd"])
        #expect(file["features"]?["containerd-snapshotter"] == .bool(true))
    }

    @Test(arguments: [
        "{", "[]", #"{"features": 1}"#, #"{"authorization-plugins": "a"}"#, "// note\n{}",
        #"{"data-root": "/a", "data-root": "/b"}"#, #"{"log-opts": {"tag": "a", "tag": "b"}}"#,
        "{}" + String(repeating: " ", count: DaemonFile.maxBytes),
    ])
    func anInvalidFileIsRefused(text: String) throws {
        #expect(throws: ToolError.self) { try plan(try host(files: [Self.daemon: text])) }
    }

    @Test(arguments: [
        ("{\0}\0", "as UTF-16 does"), ("{\n\u{A0}\"debug\": true}", "line 2, which has a no-break space"),
        ("{\n\u{FEFF}}", "line 2, which has a no-break space or another invisible"), ("{\n// note\n}", "in line 2"),
        (#"{"a": 1 "b": 2}"#, "commas"), ("[]", "not a JSON object"), (#"{"features": 1}"#, "features is not"),
        (#"{"authorization-plugins": "a"}"#, "is not an array"), (#"{"a": 1, "a": 2}"#, "a key twice"),
    ])
    func aRefusalNamesItsCause(text: String, cause: String) {
        let error = #expect(throws: ToolError.self) { try plan(try host(files: [Self.daemon: text])) }
        #expect(error?.message.contains(cause) == true, "\(error?.message ?? "")")
    }

    @Test func aDryRunShowsOnlyNewLinesOfAFileWithCRLF() throws {
        let lines = ["{", #"  "mtu": 1500,"#, #"  "debug": true"#, "}", ""]
        let summaries = try ["\n", "\r\n"].map { ending in
            try plan(try host(files: [Self.daemon: lines.joined(separator: ending)])).summary
        }
        #expect(summaries[1] == summaries[0])
        #expect(summaries[1].contains(#"+   "storage-driver" : "chunkd""#) && !summaries[1].contains("mtu"))
    }

    @Test func aDriverThatWasChosenLaterKeepsItsFeature() throws {
        let edited = try #require(DaemonFile.adding(to: "", containerd: nil))
            .replacing(#""storage-driver" : "chunkd""#, with: #""storage-driver": "overlayfs""#)
        let file = DaemonFile.removing(from: edited, original: "", containerd: nil).flatMap(DaemonFile.members)
        #expect(file?["storage-driver"]?.string == "overlayfs" && file?["features"] != nil)
        #expect(file?["authorization-plugins"] == nil)
    }

    @Test func anUpgradeCompletesAnEarlierSetupAndCanBeUndone() throws {
        let original: String = #"{ "mtu": 1500 }"#
        let fresh = try plan(try host(.child(program: "/bin/containerd"), files: [Self.daemon: original]))
        let record: String = String(decoding: try OCIJSON.encode(fresh), as: UTF8.self)
            .replacing(#",\n    \"lazy-pull\" : true"#, with: "").replacing(#"imports = []\n"#, with: "")
        let earlier = try OCIJSON.decode(DockerPlan.self, from: Array(record.utf8))
        var disk = Dictionary(uniqueKeysWithValues: earlier.changes.map { ($0.path, $0.after) })
        let old: String = try #require(disk[Self.daemon])

        var upgraded: DockerPlan = earlier
        let files = try upgraded.upgrade { disk[$0] }
        #expect(files.map(\.path) == [DockerUnits.containerdConfigFile, Self.daemon])
        for (path, text) in files { disk[path] = text }
        #expect(upgraded.changes == fresh.changes && fresh.changes.allSatisfy { disk[$0.path] == $0.after })
        #expect(try upgraded.upgrade { disk[$0] }.isEmpty)

        upgraded = earlier
        disk[Self.daemon] = old.replacing("1500", with: "9000")
        let edited: String = try #require(try upgraded.upgrade { disk[$0] }.first?.text)
        #expect(DaemonFile.pullsLazily(edited))
        let undone: String? = try upgraded.restored(try #require(upgraded.changes.last), current: edited)
        #expect(undone.flatMap(DaemonFile.members) == DaemonFile.members(of: #"{"mtu": 9000}"#))

        disk[Self.daemon] = "{"
        #expect(throws: ToolError.self) { try upgraded.upgrade { disk[$0] } }
    }

    @Test(arguments: [
        #"{"storage-driver": "chunkd", "features": {"lazy-pull": false}}"#, #"{"storage-driver": "zfs"}"#,
    ])
    func anUpgradeKeepsTheAdministratorsChoice(text: String) { #expect(DaemonFile.upgrading(text) == text) }

    @Test(arguments: [
        ("28.5.2+dfsg1", true), ("29.8.2", true), ("29.9.0", false), ("29.10.2", false), ("30.0.0", false),
    ])
    func doctorSaysWhenPullsAreNotLazy(version: String, isAlwaysLazy: Bool) throws {
        let json = """
            {"ServerVersion": "\(version)", "Driver": "chunkd", "DockerRootDir": "/d", "Images": 0, "Containers": 0,
             "ContainersStopped": 0, "Plugins": {"Authorization": ["chunkd"]}}
            """
        func warns(_ text: String) throws -> Bool {
            DockerCheck.judge(try DockerInfo(json: Array(json.utf8)), daemonFile: Self.daemon, text: text)
                .contains { $0.status == .warn && $0.advice.contains("lazy-pull") }
        }
        for text in ["", #"{"features": {"lazy-pull": false}}"#] { #expect(try warns(text) != isAlwaysLazy) }
        #expect(try !warns(try #require(DaemonFile.adding(to: "", containerd: nil))))
    }

    @Test func containerdChangesOnlyIfItLacksTheSnapshotter() throws {
        let new = try plan(try host(files: [Self.containerd: "version = 3"]))
        #expect(
            new.changes.first { $0.path == Self.containerd }?.after.hasPrefix("version = 3\n[proxy_plugins") == true)
        #expect(new.changes.last?.path == Self.daemon && new.containerdSocket == "/run/c.sock")
        let known = try host(.service(configFile: Self.containerd, knownSocket: "/run/chunkd/snapshotter.sock"))
        #expect(try plan(known).containerdFile == nil)
        #expect(throws: ToolError.self) {
            try plan(try host(.service(configFile: Self.containerd, knownSocket: "/other")))
        }
        let own = try plan(try host(.child(program: "/opt/bin/containerd")))
        #expect(own.changes.contains { $0.after.contains(#"root = "/data/docker/containerd/daemon""#) })
        #expect(own.containerdFile == nil && own.changes.last?.after.contains(own.containerdSocket) == true)
    }

    @Test(arguments: ["name=userns", "name=selinux"])
    func unsupportedOptionsAreRefused(option: String) {
        #expect(throws: ToolError.self) { try plan(try host(security: option)) }
    }

    @Test(arguments: [("userns-remap", #""default""#, #""""#), ("selinux-enabled", "true", "false")])
    func soAreThoseThatOnlyTheNextStartWouldApply(option: String, on: String, off: String) throws {
        func planWith(_ value: String) throws -> DockerPlan {
            try plan(try host(files: [Self.daemon: "{\"\(option)\": \(value)}"]))
        }
        let error = #expect(throws: ToolError.self) { try planWith(on) }
        #expect(error?.message.hasSuffix("\(option), which \(Self.daemon) sets") == true)
        for value in [off, "null"] { #expect(try planWith(value).changes.last?.path == Self.daemon) }
    }

    @Test func aMissingSocketMeansThatDockerIsNotRunning() async {
        let error = await #expect(throws: ToolError.self) { try await DockerInfo.read(socket: "/nonexistent.sock") }
        #expect(error?.message == "Docker is not running: there is no socket at /nonexistent.sock")
    }

    @Test func theUndoFollowsAnyPartOfTheSetupAndKeepsEdits() throws {
        let plan = try plan(try host(files: [Self.containerd: "version = 2\n", Self.daemon: "{}"]))
        for change in plan.changes {
            #expect(try plan.restored(change, current: change.after) == change.before)
            #expect(try plan.restored(change, current: change.before) == change.before)
        }
        let change = try #require(plan.changes.first { $0.path == Self.containerd })
        #expect(try plan.restored(change, current: change.after + "# mine\n") == change.after + "# mine\n")
        #expect(throws: ToolError.self) { try plan.restored(try #require(plan.changes.last), current: "{") }
    }

    @Test(arguments: [
        ("GET", "/v1.51/images/get?names=r.example%2Fa%3A1&names=b&platform=x", ["r.example/a:1", "b"]),
        ("GET", "/images/r.example:5000/a:1/get", ["r.example:5000/a:1"]),
        ("GET", "http://docker/v1.24/images/a/get", ["a"]),
        ("POST", "/v1.51/images/r.example:5000/a/push?tag=1", ["r.example:5000/a:1"]),
        ("POST", "/v1.51/images/a:old/push?tag=1", ["a:1"]), ("POST", "/v1.51/images/a/push?tag=", ["a"]),
        ("GET", "/v1.51/images/get/json", []), ("DELETE", "/v1.51/images/a/get", []), ("GET", "", []),
        ("POST", "/v1.51/plugins/a/push", []),
    ])
    func onlySaveAndPushReadLayers(method: String, target: String, names: [String]) {
        let json = #"{"RequestMethod": "\#(method)", "RequestUri": "\#(target)"}"#
        #expect(DockerRequest(json: Array(json.utf8))?.imagesToRead == names)
    }

    @Test(arguments: [
        ("/v1.51/images/r.example:5000/a:1/tag?repo=local%2Fbase&tag=ci", ["local/base:ci"]),
        ("/images/abab/tag?repo=r.example:5000/base", ["r.example:5000/base:latest"]),
        ("/images/a/tag?repo=b:1&tag=", ["b:1"]), ("/images/a/tag?repo=b:1&tag=2", ["b:2"]),
        ("/images/nginx:1/tag?repo=docker.io/library/nginx&tag=current", []),
        ("/v1.51/commit?container=c&repo=saved&tag=1", ["saved:1"]), ("/commit?container=c&repo=", []),
        ("/v1.51/build?t=a&t=b%3A2", ["a:latest", "b:2"]), ("/images/a/push?repo=b", []), ("", []),
    ])
    func aNameInAnotherRepositoryNeedsTheLayers(target: String, names: [String]) {
        let json = #"{"RequestMethod": "POST", "RequestUri": "\#(target)"}"#
        #expect(DockerRequest(json: Array(json.utf8))?.newNames == names)
    }

    @Test func pullsAndNewContainersNameTheirImage() {
        func post(_ target: String, _ body: String = "") -> DockerRequest? {
            let json = #"{"RequestMethod": "POST", "RequestUri": "\#(target)", "RequestBody": "\#(body)"}"#
            return DockerRequest(json: Array(json.utf8))
        }
        #expect(post("/v1.51/images/create?fromImage=r%3A5000%2Fa&tag=1")?.pulledImage == "r:5000/a:1")
        #expect(post("/images/create?fromImage=a&tag=sha256%3Aab")?.pulledImage == "a@sha256:ab")
        #expect(post("/images/create?fromSrc=-&tag=1")?.pulledImage == nil)
        #expect(post("/v1.51/containers/create?name=c", "eyJJbWFnZSI6ImEifQ==")?.containerImage == "a")
        #expect(post("/containers/create", "?")?.containerImage == nil)
    }

    @Test(arguments: [
        ("27.5.1", false), ("28.0.0-rc.1", true), ("28.5.2+dfsg3", true), ("v29.0.4", true), ("29.1.1", true),
        ("29.1.2", false), ("29.1.10", false), ("29.2.0", false), ("30.0.0", false), ("dev", false),
    ])
    func releasesWithAnEmptyInspectionAreKnown(version: String, isAffected: Bool) throws {
        let json = """
            {"ServerVersion": "\(version)", "Driver": "", "DockerRootDir": "", "Images": 0, "Containers": 0,
             "ContainersStopped": 0}
            """
        #expect((try DockerInfo(json: Array(json.utf8)).inspectionDefect != nil) == isAffected)
    }

    @Test(arguments: [
        ("nginx", true), ("nginx:1", true), ("index.docker.io/library/nginx:1", true), ("abab", true),
        ("sha256:ababab", true), ("other@sha256:" + String(repeating: "ab", count: 32), true), ("nginx:2", false),
        ("r.example/nginx:1", false), ("abac", false), ("", false),
    ])
    func imagesAreSelectedAsDockerDoes(text: String, isSelected: Bool) throws {
        let target = try #require(Digest(hex: String(repeating: "ab", count: 32)))
        #expect(ImageSelector(text).matches(name: "docker.io/library/nginx:1", target: target) == isSelected)
    }
}
