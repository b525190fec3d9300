import ChunkCore

/// A checked request to the mirror endpoint: docs/internals/formats/containerd.md, "The mirror". A request that breaks
/// the grammar, or names a registry that is not in the list, is refused. Value type, safe on any thread.
package struct MirrorRequest: Hashable, Sendable {
    package enum Subject: Hashable, Sendable {
        /// `/v2/`, which asks whether this is a registry.
        case base
        /// A manifest, always by its digest.
        case manifest(Reference)
        case blob(Digest, of: Reference)
    }

    /// Whether the method is HEAD, which asks for the answer without its body.
    package let isHead: Bool
    package let subject: Subject

    /// Limit of bytes in path and query. The longest valid ones have 1,160: a name of 255, a digest, and a registry of
    /// 255 with every byte escaped.
    package static let maxTargetBytes = 2048
    /// Limit of pairs in a query. Only `ns` is known.
    private static let maxPairs = 8

    /// The entry of `registries` that allows every registry.
    package static let everyRegistry: String = "*"

    /// Whether `registries` allows a registry. `*` does not cover addresses that are never a registry's: link-local,
    /// instance metadata, multicast and unspecified ones.
    package static func isAllowed(_ registry: String, by registries: Set<String>) -> Bool {
        if registries.contains(registry) { return true }
        guard registries.contains(everyRegistry), let origin = HTTPURL.origin(.https, authority: registry) else {
            return false
        }
        return origin.address.map { $0.scope == .global || $0.scope == .loopback } ?? true
    }

    /// Parses a request line. `registries` are the allowed names in `ns`, in the form that `Reference` gives them, or
    /// `everyRegistry`.
    package init(method: String, target: String, registries: Set<String>, resolvesTags: Bool = false)
        throws(MirrorRefusal)
    {
        guard method == "GET" || method == "HEAD" else { throw .method }
        isHead = method == "HEAD"
        guard target.utf8.count <= Self.maxTargetBytes else { throw .tooLong }
        let parts = target.split(separator: "?", maxSplits: 1, omittingEmptySubsequences: false)
        let path = parts[0].split(separator: "/", omittingEmptySubsequences: false).map(String.init)
        guard path.count >= 2, path[0].isEmpty, path[1] == "v2" else { throw .path }
        if path.count == 2 || path.count == 3 && path[2].isEmpty {
            subject = .base
            return
        }
        // /v2/NAME…/KIND/WHAT
        guard path.count >= 5 else { throw .path }
        let (kind, what) = (path[path.count - 2], path[path.count - 1])
        guard kind == "manifests" || kind == "blobs" else { throw .path }
        let registry = try Self.registry(parts.count > 1 ? parts[1] : "", registries)
        let name = path[2..<(path.count - 2)].joined(separator: "/")
        let isTag: Bool = kind == "manifests" && Reference.isTag(what)
        if isTag, resolvesTags {
            guard let tag = try? Reference(registry: registry, repository: name, tag: what) else { throw .repository }
            subject = .manifest(tag)
            return
        }
        guard let digest = Digest(what) else { throw isTag ? .tag : .digest }
        do throws(OCISpecError) {
            let reference = try Reference(
                registry: registry, repository: name, digest: kind == "manifests" ? digest : nil)
            subject = kind == "manifests" ? .manifest(reference) : .blob(digest, of: reference)
        } catch {
            throw .repository
        }
    }

    /// The registry that `ns` names. containerd adds `ns` when the host is not the registry itself.
    private static func registry(_ query: Substring, _ registries: Set<String>) throws(MirrorRefusal) -> String {
        var found: String?
        for (number, pair) in query.split(separator: "&").enumerated() {
            guard number < maxPairs else { throw .query }
            let parts = pair.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false)
            guard parts[0] == "ns" else { continue }
            guard found == nil, parts.count == 2, let value = unescape(parts[1]) else { throw .query }
            found = value
        }
        guard let found else { throw .noRegistry }
        guard let name = Reference.normalizedRegistry(found), isAllowed(name, by: registries) else { throw .registry }
        return name
    }

    /// Decodes the escapes of a query (RFC 3986 section 2.1). The result must be printable ASCII; nil for anything
    /// else.
    private static func unescape(_ text: Substring) -> String? {
        guard let decoded = PercentEncoding.decode(Array(text.utf8)[...]) else { return nil }
        return decoded.utf8.allSatisfy { $0 > 32 && $0 < 127 } ? decoded : nil
    }
}

/// The reason why the mirror refuses a request. The raw value is a metric label. Closed set.
package enum MirrorRefusal: String, Error, Sendable, CaseIterable {
    case method
    case tooLong = "too_long"
    case path
    case query
    /// There is no `ns`: the client is not containerd, or it takes the mirror for the registry itself.
    case noRegistry = "no_registry"
    /// A registry that `mirror.registries` does not name.
    case registry
    case repository
    case digest
    /// A tag. Only the registry can say which image it stands for.
    case tag

    /// The HTTP status. All refusals except a wrong method are "not found", so that the client goes on to the registry.
    package var status: Int { self == .method ? 405 : 404 }
}

/// `Range` of a request for one part (RFC 9110 section 14.2): from one byte to another, or to the end. Value type.
package struct RequestedRange: Hashable, Sendable {
    package let first: UInt64
    /// The last byte; nil for the end.
    package let last: UInt64?

    /// Parses `bytes=FIRST-[LAST]`; nil for anything else, which a server may ignore (suffixes and several ranges too).
    package init?(_ value: some StringProtocol) {
        var scanner = HeaderScanner(value)
        guard scanner.token()?.lowercased() == "bytes", scanner.skip(UInt8(ascii: "=")), let first = scanner.decimal(),
            scanner.skip(UInt8(ascii: "-"))
        else { return nil }
        let last = scanner.isAtDigit ? scanner.decimal() : nil
        scanner.skipSpaces()
        guard scanner.isAtEnd, (last ?? .max) >= first else { return nil }
        self.first = first
        self.last = last
    }

    /// The requested bytes of a content of `size` bytes; nil when it has none of them (416).
    package func range(of size: UInt64) -> Range<UInt64>? {
        guard first < size else { return nil }
        return first..<(min(last ?? (size - 1), size - 1) + 1)
    }
}
