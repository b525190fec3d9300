import ChunkModel

/// What a client asks of the Hub service: docs/internals/formats/hub.md, "The service". Value type.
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

/// The part of a file that a request's `Range` asks for. Value type.
package enum HubRange: Equatable, Sendable {
    case whole
    case part(Range<UInt64>)
    case beyondEnd

    /// A range without an end resumes a download. Nothing shows that the client's bytes are right, so it gets them all.
    package init(_ field: String?, size: UInt64) {
        let bounds: [Substring] = (field ?? "").dropFirst(6).split(separator: "-", omittingEmptySubsequences: false)
        guard field?.hasPrefix("bytes=") == true, bounds.count == 2, let last = UInt64(bounds[1]),
            let first: UInt64 = bounds[0].isEmpty ? size - min(size, last) : UInt64(bounds[0]),
            bounds[0].isEmpty || first <= last
        else {
            self = .whole
            return
        }
        self = first >= size ? .beyondEnd : .part(first..<(bounds[0].isEmpty ? size : min(size - 1, last) + 1))
    }
}

extension HubFile {
    /// From the header fields of the Hub's answer about a file. Nil if they do not allow verifying it.
    package init?(path: String, describedBy field: (String) -> String?) {
        guard let size: UInt64 = (field("X-Linked-Size") ?? field("Content-Length")).flatMap({ UInt64($0) }),
            let tag: String = field("X-Linked-ETag") ?? field("ETag")
        else { return nil }
        let id: String = tag.trimmingPrefix("W/").filter { $0 != "\"" }
        if let digest = Digest(hex: id), size <= Limits.maxFileSize {
            self.init(path: path, size: size, content: .lfs(digest))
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
