import OCISpec

/// The hosts from which containerd pulls the images of one registry: the content of a directory in `certs.d`
/// (containerd, "Registry Configuration"). Value type without I/O.
package struct RegistryHosts: Equatable, Sendable {
    /// A `[host."…"]` table, or the top level of the file.
    package struct Host: Equatable, Sendable {
        /// The URL as written. Empty for the registry that the image names.
        package var address: String = ""
        /// In lower case. Empty means all capabilities.
        package var capabilities: [String] = []
        /// PEM files of CAs that are trusted in addition to the system's.
        package var caFiles: [String] = []
        package var clients: [Client] = []
        /// Nil when not set. containerd treats an explicit `false` as a TLS setting.
        package var skipsVerification: Bool?
        package var headers: [String: [String]] = [:]
        package var overridesPath: Bool = false
        package var dialTimeout: String = ""

        package init(address: String = "", capabilities: [String] = []) {
            self.address = address
            self.capabilities = capabilities
        }

        package func can(_ capability: String) -> Bool { capabilities.isEmpty || capabilities.contains(capability) }

        /// The address as a URL, HTTPS unless it has a scheme. Nil when it is empty or malformed.
        package var url: HTTPURL? { try? HTTPURL(address.contains("://") ? address : "https://" + address) }

        /// The path that precedes repository names, without a trailing slash.
        var apiPath: String {
            guard let url else { return "/v2" }
            let path: String = url.path.split(separator: "/").map { "/" + $0 }.joined()
            return overridesPath || path.hasSuffix("/v2") ? path : path + "/v2"
        }

        /// Whether the host is this port of the local machine.
        package func isLoopback(port: Int) -> Bool {
            guard let origin = url?.origin else { return false }
            return Int(origin.port) == port && RedirectPolicy.literalScope(origin) == .loopback
        }
    }

    /// A TLS client certificate.
    package struct Client: Equatable, Sendable {
        package var certificateFile: String
        /// Empty when the key is in the certificate's file.
        package var keyFile: String
    }

    /// Tried in this order, before `server`.
    package var mirrors: [Host] = []
    package var server: Host = Host()

    package static let fileName: String = "hosts.toml"
    /// The directory that applies to registries without one of their own.
    package static let defaultDirectory: String = "_default"
    /// Limit of one certificate or key file in bytes. A bundle of all public CAs has about 220 KiB.
    package static let maxCertificateBytes: Int = 1 << 20

    /// The registry itself, with default settings.
    package init() {}

    /// The hosts for a directory without `hosts.toml`, from the names of its files. In Docker's layout `*.crt` are CAs,
    /// and `NAME.cert` is a client certificate with the key `NAME.key`.
    package init(certificateFiles names: [String]) {
        server.caFiles = names.filter { $0.hasSuffix(".crt") }
        server.clients = names.filter { $0.hasSuffix(".cert") }.map { name in
            let key: String = name.dropLast(".cert".count) + ".key"
            return Client(certificateFile: name, keyFile: names.contains(key) ? key : "")
        }
    }

    /// The names of the directories that may apply to a registry. The first that exists is used.
    package static func directoryNames(for registry: String) -> [String] {
        guard let colon = registry.lastIndex(of: ":") else { return [registry, defaultDirectory] }
        return ["\(registry[..<colon])_\(registry[colon...].dropFirst())_", registry, defaultDirectory]
    }

    /// The registry to which a directory applies; nil for `_default` and for other names.
    package static func registry(ofDirectory name: String) -> String? {
        let parts: [Substring] = name.split(separator: "_", omittingEmptySubsequences: false)
        let registry: String = parts.count == 3 && parts[2].isEmpty ? "\(parts[0]):\(parts[1])" : name
        return Reference.normalizedRegistry(registry) == nil ? nil : registry
    }

    /// Replaces the path of each certificate and key. A CA or client for which `transform` returns nil is removed.
    package func mappingFiles(_ transform: (String) -> String?) -> RegistryHosts {
        func mapped(_ host: Host) -> Host {
            var host: Host = host
            host.caFiles = host.caFiles.compactMap(transform)
            host.clients = host.clients.compactMap { client in
                guard let certificate = transform(client.certificateFile),
                    let key = client.keyFile.isEmpty ? "" : transform(client.keyFile)
                else { return nil }
                return Client(certificateFile: certificate, keyFile: key)
            }
            return host
        }
        var result: RegistryHosts = self
        result.mirrors = mirrors.map(mapped)
        result.server = mapped(server)
        return result
    }

    /// Makes relative paths absolute. Like containerd, it removes `..` without following symbolic links.
    package func withAbsolutePaths(in directory: String) -> RegistryHosts {
        mappingFiles { path in
            if path.hasPrefix("/") { return path }
            var parts: [Substring] = []
            for part in (directory + "/" + path).split(separator: "/") where part != "." {
                if part == ".." { _ = parts.popLast() } else { parts.append(part) }
            }
            return "/" + parts.joined(separator: "/")
        }
    }
}
