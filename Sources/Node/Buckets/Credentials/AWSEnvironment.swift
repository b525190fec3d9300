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

    let variables: [String: String]

    package init(_ variables: [String: String]) { self.variables = variables.filter { !$0.value.isEmpty } }

    package func profile() throws(RegistryError) -> BucketProfile {
        let name: String = profileName ?? "default"
        let file: AWSConfigFile = try self.file("AWS_CONFIG_FILE", "config")
        let config: [String: String]? = file[["profile", name]] ?? (name == "default" ? file[[name]] : nil)
        let words: [String] = name.split(maxSplits: 1, whereSeparator: \.isWhitespace).map(String.init)
        let credentials: [String: String]? = try self.file("AWS_SHARED_CREDENTIALS_FILE", "credentials")[words]
        guard profileName == nil || config != nil || credentials != nil else {
            throw RegistryError(.credentials, "AWS_PROFILE: the profile \(OCISpecError.quote(name)) does not exist")
        }
        let settings: [String: String] = (config ?? [:]).merging(credentials ?? [:]) { _, later in later }
        var profile = BucketProfile(variables: variables)
        try addLocation(to: &profile, settings, file)
        if profile[.accessKeyID] == nil, profile[.secretAccessKey] == nil {
            try addIdentity(to: &profile, settings, config: config ?? [:], credentials: credentials ?? [:])
        }
        if let problem: String = profile.problem { throw RegistryError(.credentials, problem) }
        return profile
    }

    private var profileName: String? { variables["AWS_PROFILE"] ?? variables["AWS_DEFAULT_PROFILE"] }

    private func refusal(_ text: String) -> RegistryError {
        RegistryError(.credentials, "the AWS profile \(OCISpecError.quote(profileName ?? "default")) \(text)")
    }

    private func addLocation(
        to profile: inout BucketProfile, _ settings: [String: String], _ file: AWSConfigFile
    ) throws(RegistryError) {
        for (name, supported) in [("s3.use_accelerate_endpoint", ["false"]), ("s3.signature_version", ["s3v4", "v4"])] {
            guard let value: String = settings[name], !supported.contains(value.lowercased()) else { continue }
            throw refusal("sets \(name), which chunkd supports only with the value \(supported[0])")
        }
        profile[.region] = profile[.region] ?? settings["region"]
        profile[.usesFIPS] = profile[.usesFIPS] ?? settings["use_fips_endpoint"]
        profile[.usesDualStack] =
            settings["s3.use_dualstack_endpoint"] ?? profile[.usesDualStack] ?? settings["use_dualstack_endpoint"]
        let ignores: String? =
            variables["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS"] ?? settings["ignore_configured_endpoint_urls"]
        if ignores?.lowercased() == "true" {
            (profile[.endpoint], profile[.tokenService]) = (nil, nil)
            return
        }
        guard let services: [String: String] = settings["services"].map({ file[["services", $0]] }) ?? [:] else {
            throw refusal("names a section of services that does not exist")
        }
        profile[.endpoint] = profile[.endpoint] ?? services["s3.endpoint_url"] ?? settings["endpoint_url"]
        profile[.tokenService] = profile[.tokenService] ?? services["sts.endpoint_url"]
    }

    /// A default file that cannot be read counts as missing, since a service may have another user's `HOME`.
    private func file(_ variable: String, _ name: String) throws(RegistryError) -> AWSConfigFile {
        guard let path: String = expanded(variables[variable] ?? "~/.aws/" + name),
            variables[variable] != nil || LocalFile.problem(path) == nil
        else { return AWSConfigFile("") }
        let file = AWSConfigFile(try LocalFile.text(path)?.text ?? "")
        if let line: Int = file.invalidLine {
            throw RegistryError(.credentials, "\(path): line \(line) is neither a section nor a setting")
        }
        return file
    }

    private func expanded(_ path: String) -> String? {
        path.hasPrefix("~/") ? variables["HOME"].map { $0 + path.dropFirst() } : path
    }

    /// Tries the sources in the order of botocore's `create_credential_resolver`.
    private func addIdentity(
        to profile: inout BucketProfile, _ settings: [String: String], config: [String: String],
        credentials: [String: String]
    ) throws(RegistryError) {
        func first(_ names: String...) -> String? { names.first { settings[$0] ?? variables[$0] != nil } }
        profile[.sessionToken] = nil
        let tokenFile: String? = variables["AWS_WEB_IDENTITY_TOKEN_FILE"] ?? settings["web_identity_token_file"]
        let source: String? =
            settings["role_arn"] != nil && settings["web_identity_token_file"] == nil
            ? first("source_profile", "credential_source") : nil
        if source == nil, tokenFile != nil || profile[.identityToken] != nil {
            return try addWebIdentity(to: &profile, settings, tokenFile: tokenFile)
        }
        (profile[.role], profile[.identityToken]) = (nil, nil)
        let hasStoredKeys: Bool = credentials["aws_access_key_id"] != nil
        if let reason: String = first("role_arn", "sso_session", "sso_start_url")
            ?? (hasStoredKeys ? nil : first("login_session"))
        {
            try askCLI(for: reason, into: &profile)
        } else if !hasStoredKeys, let command: String = settings["credential_process"] {
            let line: String = command.replacing("\n", with: " ")
            try run(["/bin/sh", "-c", line], named: "its credential_process", into: &profile)
        } else if first("aws_access_key_id", "aws_secret_access_key") != nil {
            // The keys and their token come from one file.
            let keys: [String: String] = hasStoredKeys ? credentials : config
            guard let id: String = keys["aws_access_key_id"], let secret: String = keys["aws_secret_access_key"] else {
                throw refusal("needs aws_access_key_id and aws_secret_access_key in the same file")
            }
            (profile[.accessKeyID], profile[.secretAccessKey]) = (id, secret)
            profile[.sessionToken] = keys["aws_security_token"] ?? keys["aws_session_token"]
        } else if let reason = first("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI") {
            try askCLI(for: reason, into: &profile)
        }
    }

    private func addWebIdentity(
        to profile: inout BucketProfile, _ settings: [String: String], tokenFile: String?
    ) throws(RegistryError) {
        if let path: String = tokenFile {
            guard let token = try LocalFile.text(expanded(path) ?? path) else {
                throw RegistryError(.credentials, "the web identity token \(path) does not exist")
            }
            profile[.identityToken] = token.trimmedValue
        }
        profile[.role] = profile[.role] ?? settings["role_arn"]
        profile[.sessionName] = profile[.sessionName] ?? settings["role_session_name"]
        if profile[.role] == nil { throw refusal("has a web identity token, but neither role_arn nor AWS_ROLE_ARN") }
    }

    /// Only the AWS CLI knows all the ways to get credentials.
    private func askCLI(for setting: String, into profile: inout BucketProfile) throws(RegistryError) {
        try run(
            ["/usr/bin/env", "aws", "configure", "export-credentials", "--format", "process"],
            named: "`aws configure export-credentials` (AWS CLI 2) for its \(setting)", into: &profile)
    }

    private func run(_ words: [String], named name: String, into profile: inout BucketProfile) throws(RegistryError) {
        let result = try HelperProgram.run(words, environment: variables, input: [], timeout: .seconds(60))
        // The decoder's error could quote a secret.
        guard result.status == 0, let output = try? OCIJSON.decode(ProcessOutput.self, from: result.output) else {
            throw refusal("needs \(name), which returned no credentials")
        }
        (profile[.accessKeyID], profile[.secretAccessKey]) = (output.accessKeyID, output.secretAccessKey)
        profile[.sessionToken] = output.sessionToken
    }
}
