import Foundation
import LinuxSystem
import TestSupport
import Testing

@Suite(.timeLimit(.minutes(2))) struct ClusterSetupTests {
    private let files: TemporaryDirectory
    /// Root gives the key to another user, as on a real host.
    private let user: String = geteuid() == 0 ? "nobody" : NSUserName()

    init() throws { files = try TemporaryDirectory() }

    private func run(on host: String, _ arguments: String...) async throws -> ChunkctlRun {
        try await ChunkctlRun.run(
            ["cluster"] + arguments + ["--config", "\(files.path)/\(host)/config.yaml"],
            environment: ["CHUNKD_AGENT_USER": user])
    }

    private func text(_ name: String) -> String { TemporaryDirectory.text(of: files.path + "/" + name) }

    /// Founds a cluster on `host`, and returns the path of a bundle for node `b`.
    private func bundle(from host: String) async throws -> String {
        try files.write(host + "/config.yaml", "cluster: {advertise: 'fd00::1', listen: '[::]:5710'}\n")
        let founded: ChunkctlRun = try await run(on: host, "init", "--name", "a", "--trust-domain", "lab.example")
        try #require(founded.status == 0, "\(founded.errors)")
        let path: String = "\(files.path)/\(host).join"
        let invited: ChunkctlRun = try await run(on: host, "invite", "b", "--out", path)
        try #require(invited.status == 0, "\(invited.errors)")
        return path
    }

    @Test func aSecondHostGetsItsIdentityAndSettingsButNotTheKeyOfTheCA() async throws {
        let first: String = "it's $a #1"
        let bundle: String = try await bundle(from: first)
        #expect(try File(naming: bundle).status().st_mode & 0o777 == 0o600)
        #expect(!text(first + ".join").contains(text(first + "/ca/ca.key").split(separator: "\n")[1]))
        #expect(try Directory.names("\(files.path)/\(first)/ca") == ["ca.crt", "ca.key"])

        try files.write("b/config.yaml", "# mine\nlog: {level: debug}")
        let joined: ChunkctlRun = try await run(on: "b", "join", bundle)
        #expect(joined.status == 0 && joined.output.contains("4710/tcp"), "\(joined.errors)")
        let identity: String = Directory.resolved(files.path) + "/b/cluster"
        let settings: String = """
            # mine
            log: {level: debug}

            cluster:
              certFile: '\(identity)/node.crt'
              keyFile: '\(identity)/node.key'
              caFile: '\(identity)/ca.crt'
              trustDomain: 'lab.example'
              seeds: '[fd00::1]:5710'

            """
        #expect(text("b/config.yaml") == settings)
        let key: stat = try File(naming: identity + "/node.key").status()
        #expect(key.st_uid == getpwnam(user)?.pointee.pw_uid && key.st_mode & 0o777 == 0o600)
        #expect(try await run(on: "b", "join", bundle).status == 0 && text("b/config.yaml") == settings)

        // A second `init` renews the certificate and keeps the CA and the name.
        let (ca, certificate): (String, String) = (text(first + "/ca/ca.crt"), text(first + "/cluster/node.crt"))
        #expect(try await run(on: first, "init", "-o", "json").json()["node"] as? String == "a")
        #expect(text(first + "/ca/ca.crt") == ca && text(first + "/cluster/node.crt") != certificate)
    }

    @Test func mistakesChangeNothing() async throws {
        let (one, other): (String, String) = (try await bundle(from: "one"), try await bundle(from: "other"))
        #expect(try await run(on: "b", "join", one).status == 0)
        let key: String = text("b/cluster/node.key")
        var mixed: [String: Any] = try ChunkctlRun(status: 0, output: text("one.join"), errors: "").json()
        mixed["key"] = text("one/cluster/node.key")
        let wrongKey: String = try files.write("mixed", try JSONSerialization.data(withJSONObject: mixed))
        let cut: String = try files.write("cut", String(text("one.join").dropLast(200)))
        try files.write("c/config.yaml", "cluster:\n  certFile: /etc/spire/svid.pem\n")
        for (result, message) in [
            (try await run(on: "b", "join", other), "another CA"), (try await run(on: "b", "init"), "another host"),
            (try await run(on: "b", "invite", "c"), "has no CA"),
            (try await run(on: "one", "invite", "a"), "this host"),
            (try await run(on: "b", "join", wrongKey), "is not the key"),
            (try await run(on: "b", "join", cut), "not a complete join bundle"),
            (try await run(on: "c", "init", "--name", "c"), "config.yaml:2: cluster.certFile: is already set"),
        ] { #expect(result.status != 0 && result.errors.contains(message), "\(result.errors)") }
        #expect(text("b/cluster/node.key") == key)
        #expect(try Directory.names(files.path + "/b") == ["cluster", "config.yaml"])
        #expect(try Directory.names(files.path + "/c") == ["config.yaml"])
    }

    @Test(arguments: [false, true]) func aRenewalDropsTheHolderRoleOnlyWithoutABudget(hasBudget: Bool) async throws {
        try files.write("a/config.yaml", hasBudget ? "cluster:\n  retain: 1GiB\n" : "# none\n")
        #expect(try await run(on: "a", "init", "--name", "a").status == 0)
        #expect(try await run(on: "a", "init", "--holder").status == 0)
        #expect(try await run(on: "a", "init", "--holder").status == 0)
        let old: String = text("a/cluster/node.crt")
        let renewed: ChunkctlRun = try await run(on: "a", "init")
        let isKept: Bool = text("a/cluster/node.crt") == old
        #expect(isKept == hasBudget)
        #expect(renewed.errors.contains("--holder") == hasBudget)
    }

    @Test func aRenewedKeyKeepsItsOwnerAndMode() async throws {
        let (pki, out): (String, String) = (files.path + "/pki", files.path + "/tls")
        _ = try await ChunkctlRun.run("pki", "init", pki, "--trust-domain", "lab.example")
        _ = try await ChunkctlRun.run("pki", "issue", pki, "a", "--out", out)
        let owner: uid_t = try #require(getpwnam(user)?.pointee.pw_uid)
        #expect(
            chown(out + "/a.key", owner, getegid()) == 0 && chmod(out + "/a.key", 0o640) == 0 && chmod(out, 0o750) == 0)
        let old: String = text("tls/a.key")
        #expect(try await ChunkctlRun.run("pki", "issue", pki, "a", "--out", out, "--force").status == 0)
        let key: stat = try File(naming: out + "/a.key").status()
        #expect(text("tls/a.key") != old && key.st_uid == owner && key.st_mode & 0o777 == 0o640)
        #expect(try File(naming: out).status().st_mode & 0o777 == 0o750)
    }
}
