import ChunkCore
import TOMLKit

/// Reads and writes `hosts.toml`. Error messages never quote a value, because headers may hold secrets.
extension RegistryHosts {
    /// Limit of the file in bytes.
    package static let maxBytes: Int = 65_536
    /// Limit of `[host."…"]` tables.
    package static let maxMirrors: Int = 32
    /// Limit of the items of one list, and of the headers of one host.
    package static let maxItems: Int = 32

    /// Parses a file. Unknown keys are ignored, as containerd ignores them. TOMLKit never frees a document, so a
    /// long-running process must parse a file only when it has changed.
    package init(toml bytes: [UInt8]) throws(RegistryError) {
        guard bytes.count <= Self.maxBytes else { throw Self.invalid("larger than \(Self.maxBytes) bytes") }
        // In UTF-16, which `TOMLSyntax` names, a NUL follows each CR.
        if !bytes.contains(0), let line = Self.line(of: bytes, continuingAfter: ["\r"]) {
            throw Self.invalid("line \(line) ends with CR alone; \(Self.lineEndAdvice)")
        }
        let outline: TOMLSyntax
        do { outline = try TOMLSyntax(bytes) } catch { throw Self.invalid(error.description) }
        // A valid comment may have Unicode's other line ends, but not as the only ones before the settings.
        if outline.text.utf8.allSatisfy({ $0 <= 32 }),
            let line = Self.line(of: bytes, continuingAfter: ["\u{B}", "\u{C}", "\u{85}", "\u{2028}", "\u{2029}"])
        {
            throw Self.invalid("line \(line) has a line end that TOML does not know; \(Self.lineEndAdvice)")
        }
        let root: TOMLTable = try Self.document(outline.text)
        var addresses: [String] = []
        for header in outline.headers {
            guard let address = try Self.document(header)["host"]?.table?.keys.first else { continue }
            if !addresses.contains(address) { addresses.append(address) }
            guard addresses.count <= Self.maxMirrors else { throw Self.invalid("more than \(Self.maxMirrors) hosts") }
        }
        let hosts: TOMLTable? = try Self.value(root, "host", "a table") { $0.table }
        // containerd 1.7 uses hosts that have no header of their own, and containerd 2 ignores them.
        guard addresses.count == hosts?.count ?? 0 else { throw Self.invalid("expected a [host.\"…\"] line per host") }
        self.init()
        for address in addresses {
            guard !address.isEmpty, let table = hosts?[address]?.table else { throw Self.invalid("malformed host") }
            mirrors.append(try Self.host(address, table))
        }
        server = try Self.host(try Self.value(root, "server", "a string") { $0.string } ?? "", root)
    }

    private static var lineEndAdvice: String { "save the file with LF or CRLF" }

    /// The number of the first line with text after one of these line ends. A comment would hide that text.
    private static func line(of bytes: [UInt8], continuingAfter ends: [Unicode.Scalar]) -> Int? {
        bytes.split(separator: 10, omittingEmptySubsequences: false).firstIndex { line in
            String(decoding: line, as: UTF8.self).unicodeScalars.drop { !ends.contains($0) }
                .contains { !$0.properties.isWhitespace }
        }.map { $0 + 1 }
    }

    private static func document(_ text: String) throws(RegistryError) -> TOMLTable {
        do { return try TOMLTable(string: text) } catch {
            throw invalid("line \((error as? TOMLParseError)?.source.begin.line ?? 0): malformed TOML")
        }
    }

    private static func host(_ address: String, _ table: TOMLTable) throws(RegistryError) -> Host {
        var host: Host = Host(address: address)
        guard address.isEmpty || host.url != nil else { throw invalid("expected an http or https URL for each host") }
        host.capabilities =
            try value(table, "capabilities", "a list of pull, resolve, push, referrers", capabilities) ?? []
        host.caFiles = try value(table, "ca", "up to \(maxItems) paths", strings) ?? []
        host.clients = try value(table, "client", "up to \(maxItems) paths or pairs of paths", clients) ?? []
        host.skipsVerification = try value(table, "skip_verify", "true or false") { $0.bool }
        host.headers = try value(table, "header", "a table of up to \(maxItems) strings or lists", headers) ?? [:]
        host.overridesPath = try value(table, "override_path", "true or false") { $0.bool } ?? false
        host.dialTimeout =
            try value(table, "dial_timeout", "a duration") {
                $0.string.flatMap { $0.isEmpty || GoDuration.parse($0) != nil ? $0 : nil }
            } ?? ""
        return host
    }

    /// The converted value of a key; nil when the key is absent. Throws when `convert` returns nil.
    private static func value<Value>(
        _ table: TOMLTable, _ key: String, _ expected: String, _ convert: (any TOMLValueConvertible) -> Value?
    ) throws(RegistryError) -> Value? {
        // containerd also accepts some other spellings, such as `CA`. Ignoring those would lose a setting.
        guard !table.keys.contains(where: { $0 != key && $0.lowercased() == key }) else {
            throw invalid("\(key): expected in lower case")
        }
        guard let found = table[key] else { return nil }
        guard let converted = convert(found) else { throw invalid("\(key): expected \(expected)") }
        return converted
    }

    /// Converts all items of an array, or a single value.
    private static func list<Item>(
        _ value: any TOMLValueConvertible, _ convert: (any TOMLValueConvertible) -> Item?
    ) -> [Item]? {
        guard let array = value.array else { return convert(value).map { [$0] } }
        guard array.count <= maxItems else { return nil }
        let items: [Item] = (0..<array.count).compactMap { value[$0].flatMap { convert($0) } }
        return items.count == array.count ? items : nil
    }

    private static func strings(_ value: any TOMLValueConvertible) -> [String]? { list(value) { $0.string } }

    private static func capabilities(_ value: any TOMLValueConvertible) -> [String]? {
        guard value.type == .array, let names = strings(value)?.map({ $0.lowercased() }) else { return nil }
        return names.allSatisfy { ["pull", "resolve", "push", "referrers"].contains($0) } ? names : nil
    }

    private static func clients(_ value: any TOMLValueConvertible) -> [Client]? {
        list(value) { item in
            if let path = item.string { return Client(certificateFile: path, keyFile: "") }
            guard let pair = strings(item), pair.count == 2 else { return nil }
            return Client(certificateFile: pair[0], keyFile: pair[1])
        }
    }

    private static func headers(_ value: any TOMLValueConvertible) -> [String: [String]]? {
        guard let table = value.table, table.count <= maxItems else { return nil }
        var headers: [String: [String]] = [:]
        for name in table.keys {
            guard let values = table[name].flatMap(strings) else { return nil }
            headers[name] = values
        }
        return headers
    }

    private static func invalid(_ message: String) -> RegistryError { RegistryError(.configuration, message) }

    // MARK: - Writing

    /// The text of a `hosts.toml` with these hosts.
    package var toml: String {
        var lines: [String] = server.address.isEmpty ? [] : ["server = \(TOMLSyntax.quoted(server.address))"]
        lines += Self.lines(of: server, headerTable: "header")
        for mirror in mirrors {
            let table: String = "host.\(TOMLSyntax.quoted(mirror.address))"
            lines += ["", "[\(table)]"] + Self.lines(of: mirror, headerTable: table + ".header").map { "  " + $0 }
        }
        return lines.map { $0 + "\n" }.joined()
    }

    private static func lines(of host: Host, headerTable: String) -> [String] {
        var lines: [String] = []
        if !host.capabilities.isEmpty { lines.append("capabilities = \(array(host.capabilities))") }
        if !host.caFiles.isEmpty { lines.append("ca = \(array(host.caFiles))") }
        if !host.clients.isEmpty {
            // An empty key path would be resolved to the directory, so the certificate's file is named twice.
            let pairs: [String] = host.clients.map {
                array([$0.certificateFile, $0.keyFile.isEmpty ? $0.certificateFile : $0.keyFile])
            }
            lines.append("client = [\(pairs.joined(separator: ", "))]")
        }
        if let skips = host.skipsVerification { lines.append("skip_verify = \(skips)") }
        if host.overridesPath { lines.append("override_path = true") }
        if !host.dialTimeout.isEmpty { lines.append("dial_timeout = \(TOMLSyntax.quoted(host.dialTimeout))") }
        if !host.headers.isEmpty { lines.append("[\(headerTable)]") }
        return lines
            + host.headers.sorted { $0.key < $1.key }.map { "\(TOMLSyntax.quoted($0.key)) = \(array($0.value))" }
    }

    private static func array(_ items: [String]) -> String {
        "[\(items.map(TOMLSyntax.quoted).joined(separator: ", "))]"
    }
}
