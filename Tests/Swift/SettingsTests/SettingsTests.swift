import Foundation
@testable import Settings
import Testing

/// A configuration file in a directory of its own, removed at the end.
private final class ConfigFile {
    let path: String

    init(_ text: String) throws {
        let directory = FileManager.default.temporaryDirectory.appending(path: "chunkd-settings-\(UUID().uuidString)")
        try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
        path = directory.appending(path: "config.yaml").path
        try Data(text.utf8).write(to: URL(filePath: path))
    }

    deinit { try? FileManager.default.removeItem(at: URL(filePath: path).deletingLastPathComponent()) }

    func loader(file: String? = nil, environment: [String: String] = [:]) -> SettingsLoader {
        SettingsLoader(file: file, environment: environment, defaultFile: path)
    }
}

/// The settings that a file gives.
private func settings(_ yaml: String) throws -> AgentSettings {
    let file = try ConfigFile(yaml)
    return try withExtendedLifetime(file) { try file.loader().load() }
}

private func error(_ yaml: String, environment: [String: String] = [:]) throws -> SettingsError {
    let file = try ConfigFile(yaml)
    let loader = file.loader(environment: environment)
    let error = #expect(throws: SettingsError.self) { try loader.load() }
    return try #require(error)
}

@Suite struct SettingsPrecedenceTests {
    @Test func noFileMeansDefaults() throws {
        let settings = try SettingsLoader(defaultFile: "/nonexistent/config.yaml").load()
        #expect(settings == AgentSettings.defaults)
        #expect(settings.controlSocket == "/run/chunkd/control.sock")
        #expect(settings.gateSocket == "/run/chunkd/gate.sock")
        #expect(settings.metricsAddress == .init(host: "127.0.0.1", port: 4711))
        #expect(settings.gate.deadline == .seconds(30))
        #expect(settings.gate.agentAwayDeadline == .seconds(120))
    }

    @Test func theEnvironmentBeatsFileBeatsDefaults() throws {
        let file = try ConfigFile(
            """
            stateDir: /file
            fetch:
              parallel: 3
              outageDeadline: 5m
            log: {level: debug}
            """)
        let environment = [
            "CHUNKD_STATE_DIR": "/b,c", "CHUNKD_FETCH_PARALLEL": "5", "CHUNKD_LOG_FORMAT": "json", "PATH": "/bin",
        ]
        #expect(try file.loader().load().stateDirectory == "/file")
        let settings = try file.loader(environment: environment).load()
        #expect(settings.stateDirectory == "/b,c")
        #expect(settings.fetch.parallel == 5)
        #expect(settings.fetch.outageDeadline == .seconds(300))
        #expect(settings.logLevel == .debug)
        #expect(settings.logFormat == .json)
        #expect(settings.hydrate == AgentSettings.defaults.hydrate)
    }

    @Test func theFileIsNamedByFlagThenEnvironment() throws {
        let one = try ConfigFile("runDir: /one")
        let two = try ConfigFile("runDir: /two")
        let environment = ["CHUNKD_CONFIG": two.path]
        #expect(try one.loader(environment: environment).load().runDirectory == "/two")
        let loader = two.loader(file: one.path, environment: environment)
        #expect(try loader.load().controlSocket == "/one/control.sock")
    }

    @Test func everySettingCanBeGivenInBothWays() throws {
        for setting in SettingsTable.all where !setting.defaultText.isEmpty {
            let parts = setting.key.split(separator: ".")
            let yaml =
                parts.count == 1
                ? "\(parts[0]): '\(setting.defaultText)'"
                : "\(parts[0]): {\(parts[1]): '\(setting.defaultText)'}"
            let file = try ConfigFile(yaml)
            #expect(try file.loader().load() == AgentSettings.defaults, "\(setting.key)")
            let loader = SettingsLoader(environment: [setting.environmentName: "?"], defaultFile: "/nonexistent")
            let error = try #require(#expect(throws: SettingsError.self) { try loader.load() })
            #expect(error.key == setting.key && error.code == .wrongValue, "\(setting.key): \(error)")
        }
    }

    @Test func chunkgateIsStartedWithTheSameSettings() throws {
        let loader = SettingsLoader(
            environment: ["CHUNKD_DEADLINE": "12s"],
            defaultFile: "/nonexistent/config.yaml")
        let settings = try loader.load()
        #expect(settings.fetch.deadline == .seconds(10))
        #expect(
            settings.gateArguments == [
                "--state-dir", "/var/lib/chunkd", "--run-dir", "/run/chunkd", "--agent-user", "chunkd",
                "--deadline", "12000ms", "--agent-away-deadline", "120000ms",
            ])
    }

    @Test func evictionStopsAtNineTenthsOfTheQuota() throws {
        #expect(try settings("quota.highWater: 10GiB").quota.lowWaterBytes == 9 << 30)
    }

    @Test func proxiesComeFromTheUsualVariablesUnlessConfigured() throws {
        let environment = ["HTTPS_PROXY": "http://a:1", "https_proxy": "http://b:2", "NO_PROXY": ".example"]
        let plain = SettingsLoader(environment: environment, defaultFile: "/nonexistent/config.yaml")
        #expect(try plain.load().proxy == .init(https: "http://b:2", noProxy: ".example"))
        let file = try ConfigFile("proxy: {https: 'http://c:3'}")
        #expect(try file.loader(environment: environment).load().proxy.https == "http://c:3")
    }

    @Test func severalValuesAreAListOrHaveCommas() throws {
        for list in ["[docker.io, 'r.example:5000']", "'docker.io,r.example:5000'"] {
            let file = try ConfigFile("mirror: {enabled: true, registries: \(list)}")
            let settings = try file.loader().load()
            #expect(settings.mirror.registries == ["docker.io", "r.example:5000"])
        }
        #expect(try error("cluster: {zone: [a, b]}").message.contains("one value"))
    }

    @Test func registriesAreReadByHost() throws {
        let file = try ConfigFile(
            """
            registries:
              registry.example:5000:
                mirrors: [mirror-a.example, "mirror-b.example:443"]
                caFile: /etc/ca.pem
                clientCert: /etc/cert.pem
                clientKey: /etc/key.pem
                username: me
                passwordFile: /etc/password
              docker.io:
                tokenServers: [auth.docker.io]
              mirror-a.example: {plainHTTP: true}
              empty.example:
            """)
        let settings = try file.loader().load()
        #expect(
            settings.registries.map(\.host)
                == ["docker.io", "empty.example", "mirror-a.example", "registry.example:5000"])
        let registry = settings.registry("registry.example:5000")
        #expect(registry.mirrors == ["mirror-a.example", "mirror-b.example:443"])
        #expect(registry.caFile == "/etc/ca.pem" && registry.clientKey == "/etc/key.pem")
        #expect(registry.username == "me" && registry.passwordFile == "/etc/password")
        #expect(settings.registry("docker.io").tokenServers == ["auth.docker.io"])
        #expect(settings.registry("mirror-a.example").plainHTTP)
        #expect(settings.registry("unknown.example") == RegistrySettings(host: "unknown.example"))
    }
}

@Suite struct SettingsErrorTests {
    @Test func anUnknownKeyNamesFileLineAndTheNearestKey() throws {
        let error = try error("log:\n  level: info\nfetch:\n  paralel: 3\n")
        #expect(error.code == .unknownKey)
        #expect(error.key == "fetch.paralel")
        #expect(error.origin.hasSuffix("config.yaml:4"))
        #expect(error.message == "unknown key; did you mean fetch.parallel?")
    }

    @Test func anUnknownSectionNamesTheNearest() throws {
        #expect(try error("clutser: {zone: a}").message == "unknown key; did you mean cluster?")
    }

    @Test func aKeyWithADotAppliesOrIsRefusedButIsNeverIgnored() throws {
        #expect(try settings("fetch.parallel: 3\n").fetch.parallel == 3)
        #expect(try error("fetch.paralel: 3\n").message == "unknown key; did you mean fetch.parallel?")
    }

    @Test func unknownVariablesAndRegistryKeysNameTheNearest() throws {
        let variable = try error("", environment: ["CHUNKD_LOG_LEVL": "info"])
        #expect(variable.origin == "CHUNKD_LOG_LEVL" && variable.message.contains("CHUNKD_LOG_LEVEL"))
        let registry = try error("registries: {a.example: {cafile: /x}}")
        #expect(registry.code == .unknownKey && registry.message.contains("caFile"))
    }

    @Test func serviceLinksOfKubernetesAreNotOurs() throws {
        let environment = [
            "CHUNKD_SERVICE_HOST": "10.0.0.1", "CHUNKD_SERVICE_PORT": "4711", "CHUNKD_SERVICE_PORT_METRICS": "4711",
            "CHUNKD_PORT": "tcp://10.0.0.1:4711", "CHUNKD_PORT_4711_TCP": "x", "CHUNKD_PORT_4711_TCP_ADDR": "x",
        ]
        _ = try SettingsLoader(environment: environment, defaultFile: "/nonexistent/config.yaml").load()
    }

    @Test(arguments: [
        ("quota: {highWater: 50GB}", "quota.highWater", "KiB, MiB, GiB, TiB"),
        ("quota: {highWater: 50}", "quota.highWater", "KiB, MiB, GiB, TiB"),
        ("quota: {highWater: 99999999999TiB}", "quota.highWater", "size"),
        ("readAhead: {windowMax: 2GiB}", "readAhead.windowMax", "to 1GiB"),
        ("gate: {deadline: 5}", "gate.deadline", "us, ms, s, m, h"),
        ("gate: {deadline: 5 sec}", "gate.deadline", "us, ms, s, m, h"),
        ("fetch: {parallel: 0}", "fetch.parallel", "from 1 to 256"),
        ("fetch: {parallel: 1.5}", "fetch.parallel", "an integer"),
        ("hydrate: {rate: 100MiB}", "hydrate.rate", "100MiB/s"),
        ("hydrate: {enabled: yes}", "hydrate.enabled", "true or false"),
        ("limits: {download: 50MB/s}", "limits.download", "100MiB/s"),
        ("limits: {registry: 1023KiB/s}", "limits.registry", "at least 1MiB/s"),
        ("limits: {prefetch: 0}", "limits.prefetch", "unlimited"),
        ("log: {level: loud}", "log.level", "trace, debug, info"),
        ("metrics: {address: 4711}", "metrics.address", "host:port"),
        ("stateDir: relative/path", "stateDir", "absolute path"),
        ("stateDir:", "stateDir", "one value"),
        ("stateDir: [a]", "stateDir", "one value"),
        ("fetch: 3", "fetch", "section"),
        ("registries: [a]", "registries", "hosts"),
        ("registries: {'https://a.example': }", "registries.https://a.example", "without a scheme"),
        ("registries: {a.example: {mirrors: b}}", "registries.a.example.mirrors", "list of hosts"),
        ("registries: {a.example: {mirrors: [https://b]}}", "registries.a.example.mirrors", "without a scheme"),
        ("registries: {a.example: {tokenServers: [a b]}}", "registries.a.example.tokenServers", "host or host:port"),
        ("proxy: {http: 'proxy:3128'}", "proxy.http", "http://proxy.example:3128"),
        ("registries: {a.example: {insecure: 1}}", "registries.a.example.insecure", "true or false"),
        ("registries: {a.example: {caFile: ca.pem}}", "registries.a.example.caFile", "absolute path"),
        ("registries: {a.example: {clientCert: /c}}", "registries.a.example.clientCert", "together"),
        ("registries: {a.example: {username: u}}", "registries.a.example.username", "together"),
        ("registries: {a.example: {plainHTTP: true, caFile: /c}}", "registries.a.example.plainHTTP", "no TLS"),
        ("gate: {agentUser: 'a b'}", "gate.agentUser", "user name"),
        ("hydrate: {whole: 'r.example/a, r.example/App'}", "hydrate.whole", "write r.example/app)"),
        ("hydrate: {whole: 'https://r.example/a'}", "hydrate.whole", "write r.example/a)"),
        ("hydrate: {whole: 'r.example/a/'}", "hydrate.whole", "write r.example/a, and r.example/a/* for"),
    ])
    func aWrongValueNamesKeyAndForm(yaml: String, key: String, expected: String) throws {
        let error = try error(yaml)
        #expect(error.key == key)
        #expect(error.message.contains(expected), "\(error)")
        #expect(error.origin.contains("config.yaml"))
    }

    @Test(arguments: ["a: b: c", "- 1", "[", "log: {level: info}\nlog: {level: debug}", "? [x]\n: 1"])
    func whatIsNoMappingIsASyntaxError(yaml: String) throws {
        #expect(try error(yaml).code == .syntax)
    }

    @Test func aliasesThatMultiplyAreRefused() throws {
        var yaml = "registries:\n  a0.example: &a0 {username: u, passwordFile: /p}\n"
        for level in 1...40 { yaml += "  a\(level).example: &a\(level) {mirrors: [*a\(level - 1), *a\(level - 1)]}\n" }
        let error = try error(yaml)
        #expect(error.code == .wrongValue || error.code == .syntax)
    }

    @Test func aFileThatIsNamedMustExistAndBeAFileOfBoundedSize() throws {
        for path in ["/nonexistent/config.yaml", "/tmp", "/dev/zero"] {
            let loader = SettingsLoader(file: path)
            let error = try #require(#expect(throws: SettingsError.self) { try loader.load() })
            #expect(error.code == .unreadable && error.origin == path)
        }
    }

    @Test(arguments: [
        ("serve", "serve: unknown argument; see chunkd --help"),
        ("--state-dir=/a", "set stateDir in the configuration file, or the variable CHUNKD_STATE_DIR"),
        ("--gate-deadline", "set gate.deadline in the configuration file, or the variable CHUNKD_DEADLINE"),
        ("--s3-endpoints", "set s3.endpoints in"), ("--fetch-range-max", "fetch.rangeMax: this setting was removed"),
    ])
    func anArgumentIsAnErrorThatSaysWhatToDo(argument: String, advice: String) {
        #expect(SettingsTable.error(forArgument: argument).description.contains(advice))
    }

    @Test(arguments: RemovedSetting.all)
    func aRemovedSettingSaysWhatToDo(removed: RemovedSetting) throws {
        #expect(!SettingsTable.all.contains { $0.key == removed.key || $0.environmentName == removed.environmentName })
        let variable = try error("", environment: [removed.environmentName: "1"])
        #expect(variable.origin == removed.environmentName && variable.message.contains(removed.advice))
        let key = try error("\n\(removed.key): 1")
        #expect(key.key == removed.key && key.origin.hasSuffix(":2") && key.message.contains(removed.advice))
    }

    @Test func whatAReloadTakesOverAndWhatNeedsARestartIsKnownByKey() throws {
        let old = try settings("log: {level: info}\nfetch: {parallel: 7}")
        let new = try settings(
            """
            log: {level: debug}
            fetch: {parallel: 9}
            limits: {registry: 5MiB/s}
            cluster: {zone: a}
            registries: {r.example: {plainHTTP: true}}
            """)
        #expect(SettingsTable.changes(old, new, reloaded: true) == ["log.level", "limits.registry", "registries"])
        #expect(SettingsTable.changes(old, new, reloaded: false) == ["fetch.parallel", "cluster.zone"])
        #expect(SettingsTable.changes(new, new, reloaded: true).isEmpty)
    }
}

@Suite struct UnitsTests {
    @Test func sizesAreWholeNumbersOfBinaryUnits() {
        #expect(SettingUnits.size("0") == 0)
        #expect(SettingUnits.size("1B") == 1)
        #expect(SettingUnits.size("512KiB") == 512 << 10)
        #expect(SettingUnits.size("50GiB") == 50 << 30)
        #expect(SettingUnits.size("16777215TiB") == 16_777_215 << 40)
        for text in ["", "1", "KiB", "-1KiB", "+1KiB", "1.5B", "1  KiB", "1kib", "1KB", "16777216TiB", "１KiB"] {
            #expect(SettingUnits.size(text) == nil, "\(text)")
        }
    }

    @Test func durationsAndRatesNeedTheirUnits() {
        #expect(SettingUnits.duration("200ms") == .milliseconds(200))
        #expect(SettingUnits.duration("30s") == .seconds(30))
        #expect(SettingUnits.duration("2h") == .seconds(7200))
        #expect(SettingUnits.duration("7us") == .microseconds(7))
        for text in ["", "5", "s", "1w", "-1s", "99999999999999999h"] {
            #expect(SettingUnits.duration(text) == nil, "\(text)")
        }
        #expect(SettingUnits.rate("100MiB/s") == .some(.some(100 << 20)))
        #expect(SettingUnits.rate("unlimited") == .some(nil))
        for text in ["100MiB", "0/s", "0", "1/s", "/s"] { #expect(SettingUnits.rate(text) == nil, "\(text)") }
    }

    @Test func sizesAreWrittenAsTheyAreRead() {
        for bytes in [0, 1, 1023, 1024, 1536, 8 << 20, (8 << 20) + 1, 3 << 40] as [UInt64] {
            #expect(SettingUnits.size(SettingUnits.text(size: bytes)) == bytes)
        }
    }

    @Test func listenAddresses() {
        #expect(AgentSettings.ListenAddress("[::1]:80") == .init(host: "::1", port: 80))
        #expect(AgentSettings.ListenAddress("localhost:0")?.description == "localhost:0")
        for text in ["", ":80", "::1:80", "a:b", "a:65536", "a"] { #expect(AgentSettings.ListenAddress(text) == nil) }
    }
}

@Suite("Settings of the mirror") struct MirrorSettingsTests {
    private func load(_ lines: String...) throws -> AgentSettings {
        try settings(lines.joined(separator: "\n"))
    }

    @Test("it is off, on a loopback address, and for no registry")
    func defaults() throws {
        let mirror = AgentSettings.defaults.mirror
        #expect(!mirror.enabled && !mirror.usesNodeCredentials && mirror.registries.isEmpty)
        #expect(mirror.listen.description == "127.0.0.1:4712" && mirror.quotaBytes == 10 << 30)
    }

    @Test func aNodeThatIsOnlyAMirrorHasOneAndNoSnapshotter() throws {
        #expect(try load("mirror.only: true", "mirror.enabled: true", "mirror.registries: '*'").mirror.isOnly)
        #expect(throws: SettingsError.self) { try load("mirror.only: true") }
        #expect(throws: SettingsError.self) {
            try load("mirror.only: true", "mirror.enabled: true", "mirror.registries: '*'", "cluster.retain: 1GiB")
        }
        #expect(throws: SettingsError.self) {
            try load(
                "mirror.only: true", "mirror.enabled: true", "mirror.registries: '*'", "snapshotter.enabled: true")
        }
    }

    @Test("registries are names as references have them, each once")
    func registries() throws {
        let settings = try load(
            "mirror.enabled: true", "mirror.registries: 'docker.io, R.example:5000,docker.io'")
        #expect(settings.mirror.registries == ["docker.io", "r.example:5000"])
        for odd in ["registry", "a/b.c", "https://docker.io", "u@docker.io", "docker.io:0"] {
            #expect(throws: SettingsError.self, "\(odd)") { try load("mirror.registries: '\(odd)'") }
        }
        let none = #expect(throws: SettingsError.self) { try load("mirror.enabled: true") }
        #expect(none?.code == .contradiction && none?.key == "mirror.registries")
    }

    @Test(
        "only loopback addresses are listened on",
        arguments: ["0.0.0.0:4712", "10.0.0.1:1", "localhost:1", "[::]:1", "x"])
    func loopback(address: String) throws {
        #expect(throws: SettingsError.self) { try load("mirror.listen: '\(address)'") }
        #expect(try load("mirror.listen: '[::1]:80'").mirror.listen.host == "::1")
        #expect(try load("mirror.listen: '127.0.0.2:80'").mirror.listen.port == 80)
    }
}
