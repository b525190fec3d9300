import ChunkCore

/// The address of a Hugging Face Hub or of a mirror, as in `HF_ENDPOINT`, and the URLs below it. Value type.
package struct HubEndpoint: Hashable, Sendable, CustomStringConvertible {
    package static let standard: String = "https://huggingface.co"
    package static let form: String = "http(s)://HOST[:PORT][/PATH], without credentials or a query"
    private static let maxLength: Int = 512

    package let origin: HTTPURL.Origin
    /// Empty, or a path without a trailing slash.
    private let prefix: String

    package init?(_ text: String) {
        guard text.utf8.count <= Self.maxLength, let url = try? HTTPURL(text), !url.target.contains("?") else {
            return nil
        }
        origin = url.origin
        prefix = url.target.split(separator: "/").map { "/" + $0 }.joined()
    }

    package var description: String { origin.description + prefix }

    package func revision(_ revision: String, of repository: String) throws(OCISpecError) -> HTTPURL {
        try HTTPURL("\(self)/api/\(HubName.withType(repository))/revision/\(PercentEncoding.encode(revision))")
    }

    package func tree(_ commit: String, of repository: String) throws(OCISpecError) -> HTTPURL {
        try HTTPURL("\(self)/api/\(HubName.withType(repository))/tree/\(commit)?recursive=true&expand=false")
    }

    package func file(_ path: String, at commit: String, of repository: String) throws(OCISpecError) -> HTTPURL {
        try HTTPURL("\(self)/\(repository)/resolve/\(commit)/\(PercentEncoding.encode(path, keeping: "/"))")
    }

    /// The page after `page`, from the values of `Link` (RFC 8288); nil after the last one.
    ///
    /// The result is always on this endpoint. A mirror may pass on the link of the Hub behind it, and then only its
    /// query is used. Any other link is an error: ignoring it would silently drop files.
    package func page(after page: HTTPURL, links: [String]) throws(OCISpecError) -> HTTPURL? {
        for link in links.flatMap({ $0.split(separator: "<") }) {
            let target: Substring = link.prefix { $0 != ">" }
            let parameters: Substring = target.endIndex == link.endIndex ? link : link[target.endIndex...]
            let isNext: Bool = parameters.lowercased().split(separator: ";").contains { parameter in
                let words: [Substring] = parameter.split { " \t=\",".contains($0) }
                return words.first == "rel" && words.contains("next")
            }
            guard isNext else { continue }
            let next: HTTPURL = try page.resolving(target)
            if next.origin == origin { return next }
            guard next.path.split(separator: "/").suffix(2) == page.path.split(separator: "/").suffix(2) else {
                throw OCISpecError(.invalidURL, "the listing's next page is on another host, \(next.origin)")
            }
            return try page.resolving(next.target.dropFirst(next.path.count))
        }
        return nil
    }
}
