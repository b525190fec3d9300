import ChunkCore
import FoundationEssentials
import OCISpec

/// Runs `docker-credential-NAME get` (github.com/docker/docker-credential-helpers, "Development"): the program reads
/// the registry's name from standard input and writes JSON to standard output.
enum CredentialHelper {
    private struct Answer: Decodable {
        let username: String
        let secret: String

        private enum CodingKeys: String, CodingKey {
            case username = "Username"
            case secret = "Secret"
        }
    }

    /// The credential, or nil when the helper has none. The program is looked for in `directory`, or in PATH. Blocks up
    /// to `timeout`, then the helper is killed.
    static func get(
        _ name: String, registry: String, directory: String?, timeout: Duration
    ) throws(RegistryError) -> RegistryCredential? {
        let isName =
            (1...64).contains(name.utf8.count) && name.utf8.allSatisfy { $0.isAlphanumeric || "._-".utf8.contains($0) }
        guard isName else {
            throw RegistryError(.credentials, "credential helper name \(OCISpecError.quote(name)) is not a plain name")
        }
        let program = (directory.map { $0 + "/" } ?? "") + "docker-credential-" + name
        let (status, output) = try HelperProgram.run([program, "get"], input: Array(registry.utf8), timeout: timeout)
        guard status == 0 else {
            // The text is the helpers' documented way to say "none" (credentials/error.go).
            let text = String(decoding: output.prefix(200), as: UTF8.self)
            if text.contains("credentials not found") { return nil }
            throw RegistryError(.credentials, "\(program) failed for \(registry): \(OCISpecError.quote(text))")
        }
        guard let answer = try? JSONDecoder().decode(Answer.self, from: Data(output)) else {
            throw RegistryError(.credentials, "\(program) did not return Username and Secret")
        }
        if answer.secret.isEmpty { return nil }
        return answer.username == "<token>"
            ? .identityToken(answer.secret) : .password(username: answer.username, password: answer.secret)
    }
}
