import ChunkCore

/// What a client asks of the Hub service: docs/internals/formats/models.md, "The service". Value type.
package enum HubRequest: Equatable, Sendable {
    /// A query of the API, which is passed on as it is.
    case api(Reference)
    /// A file of the reference's revision.
    case file(Reference, path: String)

    /// Nil for anything that writes, belongs to Xet or is not about a model or dataset.
    package init?(method: String, target: String) {
        guard let url = try? HTTPURL("http://hub" + target), url.target == target else { return nil }
        let encoded: [Substring] = Array(url.path.split(separator: "/", omittingEmptySubsequences: false).dropFirst())
        let parts: [String] = encoded.compactMap { PercentEncoding.decode(Array($0.utf8)[...]) }
        let names: [ArraySlice<UInt8>] = parts.flatMap { Array($0.utf8).split { "/\\".utf8.contains($0) } }
        guard parts.count == encoded.count, !names.contains(where: { $0 == [46] || $0 == [46, 46] }) else { return nil }
        let isRead: Bool = method == "GET" || method == "HEAD"
        guard let request = parts.first == "api" ? Self.api(parts, isRead, method) : isRead ? Self.file(parts) : nil
        else { return nil }
        self = request
    }

    private static func api(_ parts: [String], _ isRead: Bool, _ method: String) -> HubRequest? {
        if parts == ["api", "whoami-v2"] { return isRead ? reference("account").map(api) : nil }
        guard parts.count > 2, ["models", "datasets"].contains(parts[1]) else { return nil }
        let actions: [String] = isRead ? ["auth-check", "commits", "refs", "revision", "tree"] : []
        for end in [4, 3] where end <= parts.count {
            let action: String? = end < parts.count ? parts[end] : nil
            // This is the API's only query that takes a body.
            guard action.map({ actions.contains($0) || $0 == "paths-info" && method == "POST" }) ?? isRead else {
                continue
            }
            return reference(parts[(parts[1] == "models" ? 2 : 1)..<end].joined(separator: "/")).map(api)
        }
        return nil
    }

    private static func file(_ parts: [String]) -> HubRequest? {
        let first: Int = parts.first == "datasets" ? 1 : 0
        guard let end: Int = [first + 2, first + 1].first(where: { $0 + 2 < parts.count && parts[$0] == "resolve" }),
            let reference = try? reference(parts[..<end].joined(separator: "/"))?.at(.tag(parts[end + 1]))
        else { return nil }
        let path: String = parts[(end + 2)...].joined(separator: "/")
        return (try? FileList.check(path: path)) == nil ? nil : .file(reference, path: path)
    }

    private static func reference(_ repository: String) -> Reference? {
        (try? Reference(HubName.scheme + repository)).flatMap { $0.repository == repository ? $0 : nil }
    }

    /// The target of a request for a file.
    package static func target(of path: String, at commit: String, in reference: Reference) -> String {
        "/\(reference.repository)/resolve/\(commit)/\(PercentEncoding.encode(path, keeping: "/"))"
    }
}

/// The target of a request for a file, with a ticket under which the service remembers the Hub's consent. It stands in
/// for the Hub's signed URL. Value type.
package struct HubLink: Equatable, Sendable, CustomStringConvertible {
    /// The ticket is in the path, since huggingface_hub 0.3x drops the query of a redirect.
    private static let prefix: String = "/api/grants/"
    package static let ticketBytes: Int = 16

    package let ticket: [UInt8]
    /// The target without the ticket.
    package let target: String

    package init(ticket: [UInt8], target: String) {
        self.ticket = ticket
        self.target = target
    }

    /// Nil for a target without a ticket.
    package init?(_ text: String) {
        guard text.utf8.starts(with: Self.prefix.utf8) else { return nil }
        let rest: [UInt8] = Array(text.utf8.dropFirst(Self.prefix.utf8.count))
        let digits: Int = 2 * Self.ticketBytes
        guard rest.dropFirst(digits).first == UInt8(ascii: "/"),
            let ticket: [UInt8] = Hex.bytes(String(decoding: rest[..<digits], as: UTF8.self))
        else { return nil }
        self.init(ticket: ticket, target: String(decoding: rest[digits...], as: UTF8.self))
    }

    package var description: String { Self.prefix + Hex.text(ticket) + target }
}

/// The part of a file that a request's `Range` asks for: RFC 9110, section 14. Value type.
package enum HubRange: Equatable, Sendable {
    case whole
    case part(Range<UInt64>)
    /// A range without an end, with which clients resume a download.
    case rest(Range<UInt64>)
    case beyondEnd

    private static let maxRanges: Int = 64

    /// A field that is invalid, or has several satisfiable ranges, is ignored, as section 14.2 allows.
    package init(_ field: String?, size: UInt64) {
        let halves: [Substring] = (field ?? "").split(separator: "=", omittingEmptySubsequences: false)
        self = .whole
        guard halves.count == 2, halves[0].lowercased() == "bytes" else { return }
        let specs: [Substring] = listElements(halves[1])
        guard (1...Self.maxRanges).contains(specs.count) else { return }
        let satisfiable: [HubRange] = specs.map { Self.one($0, size: size) }.filter { $0 != .beyondEnd }
        if satisfiable.count <= 1 { self = satisfiable.first ?? .beyondEnd }
    }

    private static func one(_ spec: Substring, size: UInt64) -> HubRange {
        let texts: [Substring] = spec.split(separator: "-", omittingEmptySubsequences: false)
        guard texts.count == 2, texts.joined().utf8.allSatisfy({ (48...57).contains($0) }) else { return .whole }
        let bounds: [UInt64?] = texts.map { $0.isEmpty ? nil : UInt64($0) ?? .max }
        switch (bounds[0], bounds[1]) {
        case (nil, nil): return .whole
        case (nil, 0?): return .beyondEnd
        // No Content-Range can describe the suffix of an empty file.
        case (nil, let count?): return size == 0 ? .whole : .part(size - min(size, count)..<size)
        case (let first?, nil): return first < size ? .rest(first..<size) : .beyondEnd
        case (let first?, let last?):
            return last < first ? .whole : first < size ? .part(first..<min(size - 1, last) + 1) : .beyondEnd
        }
    }

    /// Nil unless the answer is a 206.
    package var bytes: Range<UInt64>? {
        switch self {
        case .part(let range), .rest(let range): range
        case .whole, .beyondEnd: nil
        }
    }
}

/// The conditions of a request for a file that has a strong ETag and no date: RFC 9110, section 13. Value type.
package struct HubConditions: Equatable, Sendable {
    /// The status that replaces the answer, if any.
    package private(set) var status: Int?
    /// False if the request's `Range` must be ignored.
    package let allowsRange: Bool

    /// - Parameter field: gets names in lower case.
    package init(etag: String, field: (String) -> String?) {
        func names(_ list: String, _ tags: [String]) -> Bool {
            listElements(list[...]).contains { $0 == "*" || tags.contains(String($0)) }
        }
        allowsRange = field("if-range").map { $0 == etag } ?? true
        if let list: String = field("if-match"), !names(list, [etag]) {
            status = 412
        } else if let list: String = field("if-none-match"), names(list, [etag, "W/" + etag]) {
            status = 304
        }
    }
}

/// The elements of a field's list, without empty ones: RFC 9110, section 5.6.1.
private func listElements(_ text: Substring) -> [Substring] {
    text.split(separator: ",").map { element in
        var rest: Substring = element.drop { $0 == " " || $0 == "\t" }
        while rest.last == " " || rest.last == "\t" { rest.removeLast() }
        return rest
    }.filter { !$0.isEmpty }
}

extension HubFile {
    /// The Hub never stores a larger file in git: huggingface_hub's `_MAX_REGULAR_FILE_SIZE`.
    private static let maxRegularBytes: UInt64 = 10 << 20

    /// From the header fields of the Hub's answer about a file. Nil if they do not identify it.
    ///
    /// In a repository of git's SHA-256 format, a tag does not show whether it is a git id or a digest. A file that git
    /// could store is then taken for such a one, and its content may match the tag in either way.
    package init?(path: String, describedBy field: (String) -> String?) {
        guard let size: UInt64 = (field("X-Linked-Size") ?? field("Content-Length")).flatMap({ UInt64($0) }),
            size <= Limits.maxFileSize
        else { return nil }
        let id: String = (field("X-Linked-ETag") ?? field("ETag") ?? "").trimmingPrefix("W/").filter { $0 != "\"" }
        let xetHash: String? = field("X-Xet-Hash").flatMap { Digest(hex: $0)?.hex }
        let mayBeGitID: Bool =
            xetHash == nil && field("X-Repo-Commit")?.utf8.count == 64 && size <= Self.maxRegularBytes
        if let digest = Digest(hex: id), id != xetHash, !mayBeGitID {
            self.init(path: path, size: size, content: .lfs(digest))
        } else if let xetHash {
            self.init(path: path, size: size, content: .xet(tag: HubRevision.isGitID(id) ? id : xetHash))
        } else if HubRevision.isGitID(id), size <= HubListing.maxGitBytes {
            self.init(path: path, size: size, content: .git(id: id))
        } else {
            return nil
        }
    }
}

/// A client that finds a file's Xet hash in a listing downloads the file from Xet's servers.
package enum XetMetadata {
    private static let key: [UInt8] = Array(#""xetHash""#.utf8)

    /// JSON without the members `xetHash` whose values are strings.
    package static func removed(from json: [UInt8]) -> [UInt8] {
        func skip(_ bytes: String, from start: Int) -> Int {
            json[start...].firstIndex { !bytes.utf8.contains($0) } ?? json.count
        }
        /// The index after the string that begins at `start`.
        func end(ofString start: Int) -> Int {
            var index: Int = start + 1
            while index < json.count, json[index] != UInt8(ascii: "\"") {
                index += json[index] == UInt8(ascii: "\\") ? 2 : 1
            }
            return min(index + 1, json.count)
        }
        var (result, copied, index): ([UInt8], Int, Int) = ([], 0, 0)
        while let start: Int = json[index...].firstIndex(of: UInt8(ascii: "\"")) {
            index = end(ofString: start)
            guard json[start..<index].elementsEqual(key) else { continue }
            let value: Int = skip(": \t\r\n", from: index)
            guard json[index..<value].contains(UInt8(ascii: ":")), json[value...].first == UInt8(ascii: "\"") else {
                continue
            }
            result += json[copied..<start]
            index = skip(", \t\r\n", from: end(ofString: value))
            copied = index
            // The last member takes the comma before it along.
            guard json[index...].first != UInt8(ascii: "\"") else { continue }
            while let last: UInt8 = result.last, ", \t\r\n".utf8.contains(last) { result.removeLast() }
        }
        return copied == 0 ? json : result + json[copied...]
    }
}
