import RegistryClient

/// A request to Docker's API, as dockerd describes it to an authorization plugin. Pure.
package struct DockerRequest: Decodable, Sendable {
    private enum CodingKeys: String, CodingKey { case method = "RequestMethod", target = "RequestUri" }

    /// Limit of a description in bytes. It includes up to 4 MiB of the request's body in Base64.
    package static let maxBytes = 8 << 20

    private let method: String
    private let target: String

    package init?(json: [UInt8]) {
        guard json.count <= Self.maxBytes, let request = try? OCIJSON.decode(Self.self, from: json) else { return nil }
        self = request
    }

    /// The images whose layers the request reads: those of `docker save` and `docker push`.
    package var imagesToRead: [String] {
        let parts = target.utf8.split(separator: UInt8(ascii: "?"), maxSplits: 1, omittingEmptySubsequences: false)
        var path = Self.decoded(parts[0]).split(separator: "/")[...]
        if path.first?.hasSuffix(":") == true { path = path.dropFirst(2) }
        if path.first?.hasPrefix("v") == true { path = path.dropFirst() }
        guard path.popFirst() == "images", let action = path.popLast() else { return [] }
        let name = path.joined(separator: "/")
        let query = parts.dropFirst().flatMap { $0.split(separator: UInt8(ascii: "&")) }.map(Self.decoded)
        func values(_ key: String) -> [String] {
            query.filter { $0.hasPrefix(key + "=") }.map { String($0.dropFirst(key.count + 1)) }.filter { !$0.isEmpty }
        }
        switch (method, action) {
        case ("GET", "get"): return name.isEmpty ? values("names") : [name]
        case ("POST", "push") where !name.isEmpty:
            guard let tag = values("tag").first else { return [name] }
            // The parameter replaces a tag in the name.
            let repository = path.dropLast() + [path.last?.prefix { $0 != ":" } ?? ""]
            return [repository.joined(separator: "/") + ":" + tag]
        default: return []
        }
    }

    private static func decoded(_ text: Substring.UTF8View) -> String {
        var (rest, bytes) = (text, [UInt8]())
        while let byte = rest.popFirst() {
            let digits = String(decoding: rest.prefix(2), as: UTF8.self)
            if byte == UInt8(ascii: "%"), let escaped = UInt8(digits, radix: 16) {
                bytes.append(escaped)
                rest = rest.dropFirst(2)
            } else {
                bytes.append(byte)
            }
        }
        return String(decoding: bytes, as: UTF8.self)
    }
}
