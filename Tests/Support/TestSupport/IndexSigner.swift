/// A new authority with one indexer. All such indexers have the same name, as those of two default installations do.
package final class IndexSigner: Sendable {
    private let directory: TemporaryDirectory

    package var authority: String { directory.path + "/pki/ca.crt" }
    package var certificate: String { directory.path + "/pki/pipeline.crt" }
    package var key: String { directory.path + "/pki/pipeline.key" }

    package init() throws {
        directory = try TemporaryDirectory(prefix: "chunkd-signer")
        try Command.run(
            Programs.path("chunkctl"), "pki", "init", directory.path + "/pki", "--trust-domain", "test.local")
        try renew()
    }

    /// Issues another certificate and key for the indexer.
    package func renew() throws {
        try Command.run(
            Programs.path("chunkctl"), "pki", "issue", directory.path + "/pki", "pipeline", "--indexer", "--force")
    }

    /// Runs `chunkctl image index` and returns its JSON output. Throws when it fails.
    @discardableResult
    package func index(_ image: String, _ options: String...) throws -> String {
        let arguments: [String] = ["image", "index", image, "--plain-http", "--cert", certificate, "--key", key]
        return try Command(Programs.path("chunkctl"), arguments + options + ["-o", "json"]).require()
    }
}
