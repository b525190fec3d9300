import ChunkCore
import Glibc
import LinuxSystem
import RegistryClient

/// Reads the settings of a node from its file and the environment. The environment is stronger than the file.
///
/// Stateless: every `load` reads the file anew. This is blocking file I/O of at most 1 MiB, so call it at start, or not
/// on the cooperative pool.
package struct SettingsLoader: Sendable {
    /// The value of `--config`.
    package var file: String?
    package var environment: [String: String]
    /// The file that is read when neither `--config` nor `CHUNKD_CONFIG` names another. It may be missing.
    package var defaultFile: String

    package init(
        file: String? = nil, environment: [String: String] = [:], defaultFile: String = SettingsTable.defaultFile
    ) {
        self.file = file
        self.environment = environment
        self.defaultFile = defaultFile
    }

    /// All settings, checked. The first error found is thrown: environment, file, then values.
    package func load() throws(SettingsError) -> AgentSettings {
        try checkEnvironment()
        let named = file ?? environment[SettingsTable.fileEnvironmentName]
        let text = try Self.read(
            named ?? defaultFile, mayBeMissing: named == nil, what: "configuration", limit: YAMLDocument.maxBytes)
        let document = try YAMLDocument(text, file: named ?? defaultFile)
        let sources = Sources(environment: environment, document: document)

        var settings = AgentSettings()
        settings.warnings = document.warnings
        for setting in SettingsTable.all {
            let given = sources.text(of: setting)
            let value = given?.text ?? setting.defaultText
            if let expected = setting.assign(value, &settings) {
                throw SettingsError(
                    .wrongValue, key: setting.key, origin: given?.origin ?? "default",
                    "expected \(expected), found \"\(value.prefix(80))\"")
            }
            if setting.key == YAMLDocument.preheatKey, given == nil { settings.preheat.images = document.preheat }
        }
        for host in document.hosts { settings.registries.append(try sources.registry(host)) }
        settings.derive()
        useProxyVariables(&settings.proxy)
        settings.hub.environment = HubEnvironment(environment)
        try Self.checkTogether(settings, origin: document.file)
        return settings
    }

    /// Uses the variables that every HTTP client knows for proxies that are not configured, lower case first. An
    /// empty variable counts as unset.
    private func useProxyVariables(_ proxy: inout AgentSettings.Proxy) {
        func variable(_ name: String) -> String {
            [name.lowercased(), name].compactMap { environment[$0] }.first { !$0.isEmpty } ?? ""
        }
        if proxy.http.isEmpty { proxy.http = variable("HTTP_PROXY") }
        if proxy.https.isEmpty { proxy.https = variable("HTTPS_PROXY") }
        if proxy.noProxy.isEmpty { proxy.noProxy = variable("NO_PROXY") }
    }

    private static func checkTogether(_ settings: AgentSettings, origin: String) throws(SettingsError) {
        if settings.mirror.isOnly, !settings.mirror.enabled || settings.snapshotter.enabled {
            throw SettingsError(
                .contradiction, key: "mirror.only", origin: origin,
                "expected mirror.enabled to be true, and snapshotter.enabled to be false")
        }
        if settings.mirror.isOnly, settings.cluster.retainBytes > 0 {
            throw SettingsError(
                .contradiction, key: "cluster.retain", origin: origin,
                "expected 0 with mirror.only, because a holder needs chunkgate")
        }
        if settings.mirror.enabled, settings.mirror.registries.isEmpty {
            throw SettingsError(
                .contradiction, key: "mirror.registries", origin: origin,
                "expected the registries to be mirrored, such as docker.io, because mirror.enabled is true; found none")
        }
        if settings.mirror.serviceListen != nil, !settings.mirror.enabled || settings.mirror.serviceRegistries.isEmpty {
            throw SettingsError(
                .contradiction, key: "mirror.serviceListen", origin: origin,
                "expected mirror.enabled to be true, and mirror.serviceRegistries to name the registries for pods")
        }
    }

    /// Throws at an unknown `CHUNKD_*` name. Variables that Kubernetes sets for a Service called `chunkd…` are ignored.
    private func checkEnvironment() throws(SettingsError) {
        let known = SettingsTable.all.map(\.environmentName) + [SettingsTable.fileEnvironmentName]
        for name in environment.keys.sorted() where name.hasPrefix("CHUNKD_") && !known.contains(name) {
            if Self.isServiceLink(name) { continue }
            if let removed = RemovedSetting.all.first(where: { $0.environmentName == name }) {
                throw removed.error(origin: name)
            }
            throw SettingsError(
                .unknownKey, key: "", origin: name,
                "unknown environment variable; \(Suggestion.phrase(for: name, among: known))")
        }
    }

    /// kubernetes.io, "Discovering services": `{NAME}_SERVICE_HOST`, `_SERVICE_PORT[_X]`, `_PORT`, `_PORT_80_TCP[_X]`.
    private static func isServiceLink(_ name: String) -> Bool {
        name.hasSuffix("_SERVICE_HOST") || name.contains("_SERVICE_PORT") || name.hasSuffix("_PORT")
            || ["_TCP", "_UDP", "_SCTP"].contains { name.contains($0) && name.contains("_PORT_") }
    }

    /// Reads a whole UTF-8 file of at most `limit` bytes. A file that may be missing, and is, gives an empty text.
    /// Errors name the file as `what`.
    static func read(
        _ path: String, mayBeMissing: Bool, what: String, limit: Int
    ) throws(SettingsError) -> String {
        func failure(_ why: String) -> SettingsError {
            SettingsError(.unreadable, origin: path, "cannot read the \(what) file: \(why)")
        }
        let descriptor = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK)
        guard descriptor >= 0 else {
            let code: Int32 = errno
            if code == ENOENT, mayBeMissing { return "" }
            let why = String(cString: strerror(code))
            throw failure(code == EACCES ? "\(why). \(advice(path))" : why)
        }
        let bytes: [UInt8]
        do throws(SystemError) { bytes = try File(owning: descriptor).readToEnd(limit: limit) } catch {
            throw failure(String(cString: strerror(error.errno)))
        }
        guard bytes.count <= limit else { throw failure("over \(limit) bytes") }
        do { return try TextFile(bytes).text } catch { throw failure("\(error)") }
    }

    /// Advice on how to let this process read a file that it has no right to read.
    private static func advice(_ path: String) -> String {
        let group = getgrgid(getegid()).map { String(cString: $0.pointee.gr_name) } ?? "\(getegid())"
        let (closed, right) = LocalFile.closedDirectory(above: path).map { ($0, "x") } ?? (path, "r")
        return "chunkd reads it as an unprivileged user: chgrp \(group) \(closed) && chmod g+\(right) \(closed)"
    }
}
