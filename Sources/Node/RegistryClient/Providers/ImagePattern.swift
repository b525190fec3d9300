import Glibc
import OCISpec

/// A pattern of the kubelet's `matchImages`, or a key of a plugin's `auth` (kubernetes.io, "Kubelet CredentialProvider
/// (v1)"). A glob matches within one label of the host, the ports must be equal, and the path is a prefix. Pure.
struct ImagePattern: Equatable, Sendable {
    /// Limit of a pattern in bytes.
    static let maxLength: Int = 512

    private let labels: [String]
    private let port: Substring
    private let path: Substring

    /// Nil for an empty or oversized pattern. A scheme and an API prefix are ignored, as in Docker's login files.
    init?(_ text: String) {
        guard (1...Self.maxLength).contains(text.utf8.count) else { return nil }
        var rest: Substring = text[...]
        for scheme in ["https://", "http://"] { rest.trimPrefix(scheme) }
        let authority: Substring = rest.prefix { $0 != "/" }
        rest = rest.dropFirst(authority.count)
        if rest.hasPrefix("/v1/") || rest.hasPrefix("/v2/") { rest = rest.dropFirst(3) }
        path = rest
        (labels, port) = Self.split(DockerHub.normalized(String(authority))[...])
    }

    /// Whether it matches `HOST[:PORT]/REPOSITORY`.
    func matches(_ name: String) -> Bool {
        let authority: Substring = name.prefix { $0 != "/" }
        guard name.dropFirst(authority.count).hasPrefix(path) else { return false }
        return [authority, DockerHub.normalized(String(authority))[...]].map(Self.split).contains { image in
            port == image.port && labels.count == image.labels.count
                && zip(labels, image.labels).allSatisfy { $0 == $1 || fnmatch($0, $1, 0) == 0 }
        }
    }

    private static func split(_ authority: Substring) -> (labels: [String], port: Substring) {
        let colon: Substring.Index =
            (authority.hasSuffix("]") ? nil : authority.lastIndex(of: ":")) ?? authority.endIndex
        let labels: [Substring] = authority[..<colon].split(separator: ".", omittingEmptySubsequences: false)
        return (labels.map { $0.lowercased() }, authority[colon...])
    }
}
