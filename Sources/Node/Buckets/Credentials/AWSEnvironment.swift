import ChunkCore
import LinuxSystem
import OCISpec
import RegistryClient

/// Finds credentials where AWS's own clients do: in variables, then in a profile. Every call blocks. Value type.
///
/// It never asks an instance's metadata service.
package struct AWSEnvironment: Sendable {
    private struct ProcessOutput: Decodable {
        let accessKeyID: String
        let secretAccessKey: String
        let sessionToken: String?

        enum CodingKeys: String, CodingKey {
            case accessKeyID = "AccessKeyId"
            case secretAccessKey = "SecretAccessKey"
            case sessionToken = "SessionToken"
        }
    }

    private let variables: [String: String]

    package init(_ variables: [String: String]) { self.variables = variables.filter { !$0.value.isEmpty } }

    package func profile() throws(RegistryError) -> BucketProfile {
        let settings: [String: String] = try self.settings()
        var profile = BucketProfile(variables: variables)
        profile[.region] = profile[.region] ?? settings["region"]
        profile[.endpoint] = profile[.endpoint] ?? settings["s3.endpoint_url"] ?? settings["endpoint_url"]
        profile[.tokenService] = profile[.tokenService] ?? settings["sts.endpoint_url"]
        if profile[.accessKeyID] == nil, profile[.secretAccessKey] == nil { try addIdentity(to: &profile, settings) }
        if let problem: String = profile.problem { throw RegistryError(.credentials, problem) }
        return profile
    }

    private var profileName: String? { variables["AWS_PROFILE"] ?? variables["AWS_DEFAULT_PROFILE"] }

    /// The settings of the chosen profile, from both files.
    private func settings() throws(RegistryError) -> [String: String] {
        let name: String = profileName ?? "default"
        let config: AWSConfigFile = try file("AWS_CONFIG_FILE", "config")
        let found: [[String: String]] = [
            name == "default" ? config.sections[[name]] : nil, config.sections[["profile", name]],
            try file("AWS_SHARED_CREDENTIALS_FILE", "credentials").sections.first {
                $0.key.joined(separator: " ") == name
            }?
            .value,
        ].compactMap { $0 }
        guard profileName == nil || !found.isEmpty else {
            throw RegistryError(.credentials, "AWS_PROFILE: the profile \(OCISpecError.quote(name)) does not exist")
        }
        let own: [String: String] = found.reduce(into: [:]) { $0.merge($1) { _, later in later } }
        let services: [String: String] = own["services"].flatMap { config.sections[["services", $0]] } ?? [:]
        return services.merging(own.filter { !$0.key.contains(".") }) { first, _ in first }
    }

    /// A default file that cannot be read counts as missing, since a service may have another user's `HOME`.
    private func file(_ variable: String, _ name: String) throws(RegistryError) -> AWSConfigFile {
        guard let path: String = expanded(variables[variable] ?? "~/.aws/" + name),
            variables[variable] != nil || LocalFile.problem(path) == nil
        else { return AWSConfigFile("") }
        return AWSConfigFile(try LocalFile.text(path)?.text ?? "")
    }

    private func expanded(_ path: String) -> String? {
        path.hasPrefix("~/") ? variables["HOME"].map { $0 + path.dropFirst() } : path
    }

    private func addIdentity(to profile: inout BucketProfile, _ settings: [String: String]) throws(RegistryError) {
        profile[.sessionToken] = nil
        if let path: String = variables["AWS_WEB_IDENTITY_TOKEN_FILE"] ?? settings["web_identity_token_file"] {
            guard let token = try LocalFile.text(expanded(path) ?? path) else {
                throw RegistryError(.credentials, "the web identity token \(path) does not exist")
            }
            profile[.identityToken] = token.trimmedValue
            profile[.role] = profile[.role] ?? settings["role_arn"]
            return
        }
        if profile[.identityToken] != nil { return }
        profile[.role] = nil
        if ["role_arn", "sso_session", "sso_start_url", "login_session"].contains(where: { settings[$0] != nil }) {
            // Only the AWS CLI knows all the ways to get such credentials.
            let command: [String] = ["aws", "configure", "export-credentials", "--format", "process"]
            try run(["/usr/bin/env"] + command, named: command.prefix(3).joined(separator: " "), into: &profile)
        } else if let command: String = settings["credential_process"], settings["aws_access_key_id"] == nil {
            try run(["/bin/sh", "-c", command], named: "its credential_process", into: &profile)
        } else {
            profile[.accessKeyID] = settings["aws_access_key_id"]
            profile[.secretAccessKey] = settings["aws_secret_access_key"]
            profile[.sessionToken] = settings["aws_session_token"]
        }
    }

    private func run(_ words: [String], named name: String, into profile: inout BucketProfile) throws(RegistryError) {
        let result = try HelperProgram.run(words, environment: variables, input: [], timeout: .seconds(60))
        // The decoder's error could quote a secret.
        guard result.status == 0, let output = try? OCIJSON.decode(ProcessOutput.self, from: result.output) else {
            let subject: String = OCISpecError.quote(profileName ?? "default")
            throw RegistryError(.credentials, "the AWS profile \(subject) needs \(name), which returned no credentials")
        }
        (profile[.accessKeyID], profile[.secretAccessKey]) = (output.accessKeyID, output.secretAccessKey)
        profile[.sessionToken] = output.sessionToken
    }
}
