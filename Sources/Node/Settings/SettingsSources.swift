import OCISpec

/// The two sources of a setting, strongest first.
struct Sources {
    let environment: [String: String]
    let document: YAMLDocument

    /// The text from the strongest source of a setting, and its origin; nil when there is none.
    func text(of setting: Setting) -> (text: String, origin: String)? {
        if let text = environment[setting.environmentName] { return (text, setting.environmentName) }
        return document.values[setting.key]?.first.map { ($0, document.origin(of: setting.key)) }
    }

    /// One entry of `registries`.
    func registry(_ host: String) throws(SettingsError) -> RegistrySettings {
        var registry = RegistrySettings(host: host)
        registry.mirrors = try mirrors(host)
        registry.tokenServers = try hosts(host, "tokenServers")
        registry.plainHTTP = try bool(host, "plainHTTP")
        registry.insecure = try bool(host, "insecure")
        registry.caFile = try path(host, "caFile")
        registry.clientCert = try path(host, "clientCert")
        registry.clientKey = try path(host, "clientKey")
        registry.username = field(host, "username") ?? ""
        registry.passwordFile = try path(host, "passwordFile")
        if registry.clientCert.isEmpty != registry.clientKey.isEmpty {
            throw wrong(
                host, registry.clientKey.isEmpty ? "clientCert" : "clientKey",
                "expected clientCert and clientKey together")
        }
        if registry.username.isEmpty != registry.passwordFile.isEmpty {
            throw wrong(
                host, registry.username.isEmpty ? "passwordFile" : "username",
                "expected username and passwordFile together")
        }
        if registry.plainHTTP, registry.insecure || !registry.caFile.isEmpty || !registry.clientCert.isEmpty {
            throw wrong(host, "plainHTTP", "expected no TLS settings together with plainHTTP")
        }
        return registry
    }

    /// The values of a key of a registry, whose types the document has checked; empty when it is not given.
    private func values(_ host: String, _ name: String) -> [String] {
        document.values["registries.\(host).\(name)"] ?? []
    }

    private func field(_ host: String, _ name: String) -> String? { values(host, name).first }

    private func hosts(_ host: String, _ name: String) throws(SettingsError) -> [String] {
        let list = values(host, name)
        for item in list where !RegistryHost.isValid(item) {
            throw wrong(host, name, "expected host or host:port, without a scheme, found \"\(item.prefix(80))\"")
        }
        return list
    }

    /// A pull-through cache may keep a registry's repositories below a prefix.
    private func mirrors(_ host: String) throws(SettingsError) -> [String] {
        let list: [String] = values(host, "mirrors")
        for item in list {
            let parts: [Substring] = item.split(separator: "/", maxSplits: 1, omittingEmptySubsequences: false)
            let path: Substring = parts.count == 2 ? parts[1] : ""
            let prefix: Substring = path.hasSuffix("/") ? path.dropLast() : path
            if RegistryHost.isValid(String(parts[0])), path.isEmpty || Reference.isRepository(String(prefix)) {
                continue
            }
            let advice: String = item.hasPrefix("http://") ? "; for HTTP, set plainHTTP in the mirror's own entry" : ""
            throw wrong(
                host, "mirrors",
                "expected host or host:port with an optional /prefix, without a scheme, found \"\(item.prefix(80))\""
                    + advice)
        }
        return list
    }

    private func bool(_ host: String, _ name: String) throws(SettingsError) -> Bool {
        guard let text = field(host, name) else { return false }
        guard let value = SettingUnits.bool(text) else {
            throw wrong(host, name, "expected true or false, found \"\(text.prefix(80))\"")
        }
        return value
    }

    private func path(_ host: String, _ name: String) throws(SettingsError) -> String {
        guard let text = field(host, name) else { return "" }
        guard text.hasPrefix("/") else {
            throw wrong(host, name, "expected an absolute path, found \"\(text.prefix(80))\"")
        }
        return text
    }

    private func wrong(_ host: String, _ name: String, _ message: String) -> SettingsError {
        let key = "registries.\(host).\(name)"
        return SettingsError(.wrongValue, key: key, origin: document.origin(of: key), message)
    }
}
