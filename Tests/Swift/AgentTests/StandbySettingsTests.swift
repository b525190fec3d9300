import LinuxSystem
import Settings
import TestSupport
import Testing

@testable import Agent

@Suite(.timeLimit(.minutes(2))) struct StandbySettingsTests {
    @Test(arguments: [false, true]) func theStandbyAgentStartsWithoutThePodsVolumes(hasRebooted: Bool) throws {
        let directory = try TemporaryDirectory()
        defer { withExtendedLifetime(directory) {} }
        let (pod, root) = (directory.path + "/pod", directory.path + "/root")
        for path in [pod, root] { try Directory.create(path, mode: 0o700) }
        let text: String = """
            hostsDir: /etc/chunkd/node/certs.d
            cluster: {certFile: /tls.crt}
            indexer: {address: "indexer:4710"}
            registries: {a.example: {username: nodes, passwordFile: \(pod)/password}}
            """
        try Directory.replaceFile(pod + "/config.yaml", Array(text.utf8))
        try Directory.replaceFile(pod + "/password", Array("secret".utf8))
        let original: AgentSettings = try SettingsLoader(file: pod + "/config.yaml").load()
        let environment = ["https_proxy": "proxy:1", "HF_TOKEN_PATH": pod + "/password", "POD_UID": "1"]
        if !hasRebooted { try StandbySettings(original, environment: environment).save(in: directory.path) }
        try Directory.removeFlat(pod)

        let variables = StandbySettings.restore(from: directory.path, to: root).variables
        let settings: AgentSettings = StandbySettings.adapting(original, to: root)
        _ = try settings.registryConfiguration(userAgent: "test")
        #expect(!settings.cluster.isEnabled && settings.indexer.address == nil && settings.metricsAddress == nil)
        #expect(settings.hostsDirectory == original.hostsDirectory)
        let password: String = settings.registries[0].passwordFile
        #expect(variables == (hasRebooted ? [:] : ["https_proxy": "proxy:1", "HF_TOKEN_PATH": password]))
        if !hasRebooted { #expect(try File(path: password, flags: 0).contents(limit: 16) == Array("secret".utf8)) }
    }
}
