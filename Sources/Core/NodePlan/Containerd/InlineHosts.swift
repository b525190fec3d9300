import ChunkCore

/// The deprecated `registry.mirrors` and `registry.configs.*.tls` as `hosts.toml` files with the same meaning: containerd's
/// `registryEndpoints`.
package struct InlineHosts: Equatable, Sendable {
    /// The text of each registry's file, by the name of its directory.
    package private(set) var files: [String: String] = [:]

    private let tls: [String: TOML]

    /// Nil if a setting has no such form, as k3s's `rewrite`.
    package init?(_ node: ContainerdConfig) {
        let mirrors = node.inlineMirrors
        tls = node.inlineTLS
        guard mirrors.values.allSatisfy({ $0[["rewrite"]]?.entries.isEmpty ?? true }) else { return nil }
        let secured = tls.keys.map { $0 == Self.dockerHub ? "docker.io" : $0 }
        for registry in Set(mirrors.keys).union(secured) {
            guard registry == "*" || registry.consists(ofLettersDigitsOr: ".-_:[]") && !registry.hasPrefix(".") else {
                return nil
            }
            let endpoints = (mirrors[registry] ?? mirrors["*"])?[["endpoint"]]?.items.compactMap(\.scalar) ?? []
            files[registry == "*" ? "_default" : registry] = text(of: registry, endpoints.map(Endpoint.init))
        }
    }

    private static let dockerHub = "registry-1.docker.io"

    private struct Endpoint: Equatable {
        var scheme: String
        var host: String
        var path: String

        init(_ text: String) {
            let marker = text.firstRange(of: "://")
            let rest = marker.map { text[$0.upperBound...] } ?? text[...]
            host = String(rest.prefix { $0 != "/" })
            path = String(rest.dropFirst(host.count))
            if path == "/" || path == "/v2" { path = "" }
            let isLocal = ["localhost", "127.", "[::1]"].contains { [host] in
                (host + ":").hasPrefix($0 == "127." ? $0 : $0 + ":")
            }
            scheme = marker.map { String(text[..<$0.lowerBound]) } ?? (isLocal ? "http" : "https")
        }

        var url: String { "\(scheme)://\(host)\(path)" }
    }

    private func text(of registry: String, _ listed: [Endpoint]) -> String {
        var endpoints = listed
        if registry != "*", !listed.contains(where: { $0.host == registry }) {
            endpoints.append(Endpoint(registry == "docker.io" ? Self.dockerHub : registry))
        }
        endpoints = endpoints.reduce(into: []) { if !$0.contains($1) { $0.append($1) } }
        var text = ""
        // The file's own server is asked last. Without one, it is the registry of the image.
        if registry != "*", let last = endpoints.popLast() {
            text = "server = \(TOMLSyntax.quoted(last.url))\n" + settings(of: last).document
        }
        for endpoint in endpoints {
            var table = settings(of: endpoint)
            table[["capabilities"]] = .array([.string("pull"), .string("resolve")])
            text += "\n[host.\(TOMLSyntax.quoted(endpoint.url))]\n" + table.document
        }
        return text
    }

    private func settings(of endpoint: Endpoint) -> TOML {
        let own = (tls[endpoint.host]?.entries ?? [:]).filter { $0.value.scalar?.isEmpty == false }
        var table: [String: TOML] = [:]
        table["ca"] = own["ca_file"]
        if let certificate = own["cert_file"], let key = own["key_file"] {
            table["client"] = .array([.array([certificate, key])])
        }
        if own["insecure_skip_verify"]?.scalar == "true" { table["skip_verify"] = .literal("true") }
        if !endpoint.path.isEmpty { table["override_path"] = .literal("true") }
        return .table(table)
    }
}
