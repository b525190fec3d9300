import FoundationEssentials
import OCISpec
import RegistryClient

/// A request to Docker's API, as dockerd describes it to an authorization plugin. Pure.
package struct DockerRequest: Decodable, Sendable {
    private enum CodingKeys: String, CodingKey {
        case method = "RequestMethod", target = "RequestUri", body = "RequestBody"
    }

    private struct Container: Decodable {
        enum CodingKeys: String, CodingKey { case image = "Image" }

        let image: String
    }

    /// Limit of a description in bytes. It includes up to 4 MiB of the request's body in Base64.
    package static let maxBytes = 8 << 20

    private let method: String
    private let target: String
    private let body: String?

    package init?(json: [UInt8]) {
        guard json.count <= Self.maxBytes, let request = try? OCIJSON.decode(Self.self, from: json) else { return nil }
        self = request
    }

    /// The images whose layers the request reads: those of `docker save` and `docker push`.
    package var imagesToRead: [String] {
        guard let (name, action) = imageRoute else { return [] }
        switch (method, action) {
        case ("GET", "get"): return name.isEmpty ? values("names") : [name]
        case ("POST", "push") where !name.isEmpty: return [values("tag").first.map { Self.name(name, tag: $0) } ?? name]
        default: return []
        }
    }

    /// The names that `docker tag`, `docker commit` or the classic builder gives an image. BuildKit requests a layer
    /// that is missing from the repository in `FROM`, so a new tag in the same repository is not among them.
    package var newNames: [String] {
        guard method == "POST" else { return [] }
        if path == ["build"] { return values("t").map { Self.name($0, tag: nil) } }
        guard let repository = values("repo").first else { return [] }
        let name = Self.name(repository, tag: values("tag").first)
        if path == ["commit"] { return [name] }
        guard let (source, action) = imageRoute, action == "tag" else { return [] }
        guard let old = try? Reference("docker://" + source) else { return [name] }
        return old.name == (try? Reference("docker://" + name))?.name ? [] : [name]
    }

    /// The image of `docker pull`. Without a tag, it pulls all tags.
    package var pulledImage: String? {
        guard method == "POST", path == ["images", "create"], let name = values("fromImage").first else { return nil }
        guard let tag = values("tag").first else { return name }
        let repository = String(name.prefix { $0 != "@" })
        return tag.contains(":") ? "\(repository)@\(tag)" : Self.name(repository, tag: tag)
    }

    /// The image of the container that the request creates.
    package var containerImage: String? {
        guard method == "POST", path == ["containers", "create"], let json = Data(base64Encoded: body ?? "") else {
            return nil
        }
        return try? OCIJSON.decode(Container.self, from: Array(json)).image
    }

    var startsContainer: Bool { method == "POST" && path.first == "containers" && path.last == "start" }

    private var parts: [Substring.UTF8View] {
        target.utf8.split(separator: UInt8(ascii: "?"), maxSplits: 1, omittingEmptySubsequences: false)
    }

    /// Without the API's version.
    private var path: ArraySlice<Substring> {
        var path = Self.decoded(parts[0]).split(separator: "/")[...]
        if path.first?.hasSuffix(":") == true { path = path.dropFirst(2) }
        return path.first?.hasPrefix("v") == true ? path.dropFirst() : path
    }

    /// The parts of `/images/NAME/ACTION`. The name may be empty.
    private var imageRoute: (name: String, action: Substring)? {
        var path = path
        guard path.popFirst() == "images", let action = path.popLast() else { return nil }
        return (path.joined(separator: "/"), action)
    }

    private func values(_ key: String) -> [String] {
        parts.dropFirst().flatMap { $0.split(separator: UInt8(ascii: "&")) }.map(Self.decoded)
            .filter { $0.hasPrefix(key + "=") }.map { String($0.dropFirst(key.count + 1)) }.filter { !$0.isEmpty }
    }

    /// `tag` replaces a tag in the name. Without either, the tag is `latest`.
    private static func name(_ name: String, tag: String?) -> String {
        let last = name.split(separator: "/").last ?? ""
        guard let colon = last.firstIndex(of: ":") else { return name + ":" + (tag ?? "latest") }
        return tag.map { name[...colon] + $0 } ?? name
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
