import ChunkCore
import FoundationEssentials
import Glibc
import LinuxSystem
import OCISpec

/// A credential and its place.
struct Login: Sendable, Hashable {
    let credential: RegistryCredential
    /// For people: a file, a setting or a helper.
    let place: String
    /// Whether it comes from a pull or a plugin. On a route it is sent wherever containerd would send it.
    var isFromKubelet: Bool = false

    /// The Authorization value for the registry itself; nil for a credential that is not a password.
    var basic: String? {
        guard case .password(let username, let password) = credential else { return nil }
        return "Basic " + Data((username + ":" + password).utf8).base64EncodedString()
    }
    var bearer: String? { if case .bearer(let token) = credential { "Bearer " + token } else { nil } }
}

/// Finds the login for a repository: first in the configuration, then in the registry's files, then in the files of
/// login commands. Each lookup reads all files again; `Logins` decides when to look. Value type; lookups block.
struct CredentialStore: Sendable {
    /// The files of a registry's directory that hold its login.
    static let fileNames: [String] = ["auth.json", "username", "password"]

    let configuration: RegistryConfiguration

    /// The login for `HOST[:PORT]`, nil when there is none; `repository` is empty for the registry as a whole. Blocks,
    /// so it must not run on the cooperative pool.
    func login(for key: String, repository: String = "") throws(RegistryError) -> Login? {
        if let given = given(for: key) { return given.login }
        if case .file(let path) = configuration.credentials {
            return try Self.login(in: [path], key, repository, configuration)
        }
        if case .standardInput(let bytes) = configuration.credentials {
            let config = try DockerConfig.parse(bytes, from: "standard input")
            return try config.login(for: key, repository: repository, configuration)
        }
        let host = configuration.entry(key)
        if let file = host?.passwordFile, let found = try Self.login(file, key) { return found }
        if let own = host?.credential {
            // chunkd read this password at the start as root. It now runs as an ordinary user.
            let place = host?.passwordFile.map { "\($0.path), as read at startup: this user may not read it" }
            return Login(credential: own, place: place ?? "the configuration of registries.\(key)")
        }
        for directory in configuration.directories(of: key) {
            if let found = try perRegistryFiles(directory, key: key, repository: repository) { return found }
        }
        return try Self.login(in: configuration.loginFiles, key, repository, configuration)
    }

    private static func login(
        in files: [String], _ key: String, _ repository: String, _ configuration: RegistryConfiguration
    ) throws(RegistryError) -> Login? {
        for file in files {
            let found = try DockerConfig.read(file)?.login(for: key, repository: repository, configuration)
            if let found { return found }
        }
        return nil
    }

    struct Given { let login: Login? }

    /// The login that was given to this client (`Credentials.given`); nil when the client has to look for logins.
    func given(for key: String) -> Given? {
        guard case .given(let credential, let registry) = configuration.credentials else { return nil }
        let login: Login? = credential.map { Login(credential: $0, place: "the pull", isFromKubelet: true) }
        return Given(login: key == registry ? login : nil)
    }

    /// Nil when this user may not read the file. The password that it had at the start is used then.
    private static func login(_ file: PasswordFile, _ key: String) throws(RegistryError) -> Login? {
        guard access(file.path, R_OK) == 0 || errno != EACCES else { return nil }
        guard let password = try LocalFile.text(file.path) else {
            throw RegistryError(
                .credentials, "\(file.path), the password for \(key), is missing: see registries.\(key).passwordFile")
        }
        return login(file.username, passwordFile: password, at: file.path)
    }

    private func perRegistryFiles(
        _ directory: String, key: String, repository: String
    ) throws(RegistryError) -> Login? {
        if let config = try DockerConfig.read(directory + "/auth.json") {
            let found = try config.login(for: key, repository: repository, configuration)
            // The file may also be a single entry. Users of Kubernetes and podman write such files by hand.
            if let found { return found }
            return try config.bareEntry
        }
        guard let username = try LocalFile.text(directory + "/username"),
            let password = try LocalFile.text(directory + "/password")
        else { return nil }
        return Self.login(username.trimmedValue, passwordFile: password, at: directory + "/password")
    }

    /// A password may begin or end with a space, so it is sent that way. If the registry refuses it, the message shows
    /// the place, which then names what an editor does not show.
    private static func login(_ username: String, passwordFile file: TextFile, at path: String) -> Login {
        let password: String = file.value
        var remark: String = ""
        if password.isEmpty {
            remark = " (the file is empty)"
        } else if password != file.trimmedValue {
            remark = " (a leading or trailing space in the file is part of the password)"
        } else if password.contains(where: \.isNewline) {
            remark = " (all lines of the file are part of the password)"
        }
        return Login(credential: .password(username: username, password: password), place: path + remark)
    }

    // MARK: - Changes

    /// The present stamps of the files that may have the login for a registry. Blocks as stat(2) does.
    func stamps(for key: String) -> [FileStamp?] {
        var paths: [String] = []
        if let file = configuration.entry(key)?.passwordFile { paths.append(file.path) }
        for directory in configuration.directories(of: key) { paths += Self.fileNames.map { directory + "/" + $0 } }
        paths += configuration.loginFiles
        if case .file(let path) = configuration.credentials { paths.append(path) }
        return paths.map { FileStamp(path: $0) }
    }
}

extension RegistryConfiguration {
    /// The passwords for an image's repository: the configured one, then those of the kubelet's plugins. Tokens are left
    /// out, since only a password can be passed through chunkd's mirror.
    package func passwords(for image: Reference) async throws(RegistryError) -> [RegistryCredential] {
        let store = CredentialStore(configuration: self)
        let configured = try await onOwnThread { () -> Result<Login?, RegistryError> in
            Result { () throws(RegistryError) in try store.login(for: image.registry, repository: image.repository) }
        }.get()
        let provided = actsForNode ? await providers?.credentials(for: image.name) : nil
        let all = (configured.map { [$0.credential] } ?? []) + (provided ?? [])
        return all.filter { if case .password = $0 { true } else { false } }
    }
}
