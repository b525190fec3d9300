import ChunkCore

/// What follows `hf://` in a reference: `[datasets/][ORG/]NAME[@REVISION][@sha256:…]`.
struct HubName {
    static let scheme: String = "hf://"
    private static let maxComponentLength: Int = 96
    /// Limit of a revision in bytes, percent-encoded.
    private static let maxRevisionLength: Int = 200

    let repository: String
    private(set) var revision: String?
    private(set) var digest: Digest?

    init(_ bytes: ArraySlice<UInt8>) throws(OCISpecError) {
        var parts: [ArraySlice<UInt8>] = bytes.split(separator: UInt8(ascii: "@"), omittingEmptySubsequences: false)
        guard !parts.contains(where: { $0.last == UInt8(ascii: "/") }) else {
            throw Self.invalid("remove the trailing '/'")
        }
        // KServe writes ORG/MODEL:REVISION.
        if let colon: Int = parts[0].firstIndex(of: UInt8(ascii: ":")), parts[0][..<colon].contains(UInt8(ascii: "/")) {
            parts.replaceSubrange(0...0, with: [parts[0][..<colon], parts[0][(colon + 1)...]])
        }
        repository = try Self.repository(parts.removeFirst())
        if let last = parts.last, last.starts(with: "sha256:".utf8) {
            digest = Digest(String(decoding: parts.removeLast(), as: UTF8.self))
            guard digest != nil else { throw Self.invalid("after 'sha256:' expected 64 lower-case hex digits") }
        }
        guard let text = parts.first else { return }
        guard parts.count == 1, let decoded = PercentEncoding.decode(text), Self.isRevision(decoded) else {
            throw Self.invalid("expected one branch, tag or commit of up to \(Self.maxRevisionLength) bytes after '@'")
        }
        revision = decoded
    }

    /// What to write instead of the URL of a page on the Hub, given without its scheme. Nil for another host.
    static func suggestion(forPage url: ArraySlice<UInt8>) -> String? {
        let page: ArraySlice<UInt8> = url.prefix { $0 != UInt8(ascii: "#") }
        let parts: [String] = page.split(separator: UInt8(ascii: "/")).map { String(decoding: $0, as: UTF8.self) }
        let hosts: [String] = ["huggingface.co", "www.huggingface.co", "hf.co"]
        guard let host: String = parts.first, hosts.contains(host) else { return nil }
        let views: [String] = ["tree", "blob", "resolve", "commit"]
        let view: Int = parts.dropFirst(2).firstIndex(where: { views.contains($0) }) ?? parts.count
        var name: String = parts[1..<min(view, parts.dropFirst().first == "datasets" ? 4 : 3)].joined(separator: "/")
        if view + 1 < parts.count {
            let length: Int = parts[view + 1] == "refs" ? 3 : 1
            let revision: String = parts.dropFirst(view + 1).prefix(length).joined(separator: "/")
            name += "@" + revision
        }
        let meant: Reference? = try? Reference(scheme + name)
        return meant?.description ?? "hf://ORG/MODEL[@REVISION]"
    }

    /// The repository as the API and the client's cache name it: `models/ORG/NAME` or `datasets/ORG/NAME`.
    static func withType(_ repository: String) -> String {
        repository.hasPrefix("datasets/") ? repository : "models/" + repository
    }

    /// The reference is not quoted, since it may have the form `USER:TOKEN@…`.
    private static func invalid(_ reason: String) -> OCISpecError {
        OCISpecError(.invalidReference, "invalid reference: \(reason). Write hf://ORG/MODEL[@REVISION][@sha256:HEX]")
    }

    private static func repository(_ bytes: ArraySlice<UInt8>) throws(OCISpecError) -> String {
        var names: [String] = bytes.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
            .map { String(decoding: $0, as: UTF8.self) }
        if names.count == 3, names[0] == "models" { names.removeFirst() }
        guard names.count == 1 || !["spaces", "buckets"].contains(names[0]) else {
            throw invalid("only models and datasets are supported, not \(names[0])")
        }
        guard !bytes.contains(UInt8(ascii: ":")) else { throw invalid("a revision follows '@', not ':'") }
        guard names.count <= (names.first == "datasets" ? 3 : 2) else {
            throw invalid("it cannot name a host or a path; select files with --include")
        }
        guard names.allSatisfy(isComponent), names.last?.hasSuffix(".git") == false else {
            throw invalid("expected names of 1 to \(maxComponentLength) letters, digits, '_' and inner '.' or '-'")
        }
        return names.joined(separator: "/")
    }

    /// The rule of the Hub's client. `--` is reserved because it stands for `/` in the cache layout.
    private static func isComponent(_ name: String) -> Bool {
        func isWord(_ unit: UInt8) -> Bool { unit.isAlphanumeric || unit == UInt8(ascii: "_") }
        guard let first = name.utf8.first, let last = name.utf8.last, isWord(first), isWord(last) else { return false }
        return name.utf8.count <= maxComponentLength && name.utf8.allSatisfy { isWord($0) || "-.".utf8.contains($0) }
            && !name.contains("--") && !name.contains("..")
    }

    /// The main rules of git-check-ref-format(1).
    static func isRevision(_ text: String) -> Bool {
        PercentEncoding.encode(text).utf8.count <= maxRevisionLength && !text.contains("..")
            && text.utf8.allSatisfy { $0 > 32 && $0 != 127 && !"~^:?*[\\".utf8.contains($0) }
            && text.utf8.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
                .allSatisfy { !$0.isEmpty && $0.first != UInt8(ascii: ".") }
    }
}
