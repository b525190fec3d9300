/// A registry in memory that generates OCI images, records its requests, and treats artifacts as hosted registries
/// do.
package final class IndexRegistry: Sendable {
    package enum Trait: String, Sendable, CaseIterable {
        /// No referrers API, as on GHCR.
        case withoutReferrers
        /// 403 for the referrers API, as behind a proxy that permits only known paths.
        case forbidsReferrers
        /// 400 for another manifest under an existing tag, as on ECR.
        case immutableTags
        /// 429 with `Retry-After: 60` for every listing, as on ACR.
        case throttlesReferrers
        /// 429 for the next listing.
        case throttlesOnce
        /// 412 for manifests of artifacts, as on Harbor when it requires signatures.
        case requiresSignatures
        /// 600 other referrers in every listing that is not filtered.
        case crowded
    }

    private let server: PythonServer
    package var host: String { server.host }

    package init(_ traits: Trait...) throws {
        server = try PythonServer.start(module: "index_registry")
        try set(traits)
    }

    package func set(_ traits: [Trait]) throws { try control("traits", traits.map(\.rawValue)) }

    /// Adds an image as `repository:1` and returns that reference. Layer N has the file `dataN`, and is the same in all
    /// images of an architecture. With several architectures, the tag names an image index that has an attestation too.
    package func addImage(_ repository: String, layers: Int, architectures: [String] = []) throws -> String {
        try control("image", [repository, "\(layers)"] + architectures)
        return "\(host)/\(repository):1"
    }

    /// The contents of `dataN`.
    package static func contents(ofLayer number: Int) -> String { String(repeating: "layer \(number)\n", count: 2000) }

    /// Rewrites all lazy indexes in format 1. It needs the referrers API.
    package func convertToFormat1() throws { try control("unpack") }

    /// Deletes referrers whose subject is not in their repository, as zot does.
    package func deleteOrphans() throws { try control("orphans") }

    /// Changes the last byte of every pack.
    package func damagePacks() throws { try control("damage") }

    /// The requests since the last call, each as `METHOD PATH STATUS`.
    @discardableResult
    package func takeRequests() throws -> [String] { try control("requests").split(separator: "\n").map(String.init) }

    @discardableResult
    private func control(_ verb: String, _ words: [String] = []) throws -> String {
        try Command.run("curl", "-sSf", "-m", "30", "-d", words.joined(separator: " "), "http://\(host)/test/\(verb)")
    }
}
