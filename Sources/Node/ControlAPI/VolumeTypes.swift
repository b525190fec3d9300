/// `POST /v1/volumes`: mounts a model, an artifact or an image only if exactly these credentials can fetch it now.
package struct VolumeRequest: Codable, Hashable, Sendable {
    /// An OCI, `hf://` or `s3://` reference, with any file selection. A digest alone is rejected.
    package var reference: String
    /// Nil for anonymous access. The node's credentials never prove access.
    package var credentials: VolumeCredentials?
    /// The pod that gets an Event about the mount. It grants nothing.
    package var podUID: String?
    /// When the data is downloaded; `background` if it is missing.
    package var download: DownloadMode?

    package init(reference: String, credentials: VolumeCredentials? = nil) {
        self.reference = reference
        self.credentials = credentials
    }

    /// The registry, or `hf:`, with the first part of the repository's name.
    var owner: String {
        let parts: [Substring] = reference.split(separator: "/", maxSplits: 1)
        return parts.count == 2 ? "\(parts[0])/\(parts[1].drop { $0 == "/" }.prefix { !"/:@?".contains($0) })" : ""
    }
}

/// Answer to `POST /v1/volume-renewals`.
package struct VolumeRenewalReply: Codable, Equatable, Sendable {
    package init() {}
}

/// The contents of a volume's Secret.
package struct VolumeCredentials: Codable, Hashable, Sendable, CustomStringConvertible {
    /// A Hub token. Used only for `hf://` references.
    package var token: String?
    /// With `password`: the credentials for the reference's registry. They take precedence over `dockerConfig`.
    package var username: String?
    package var password: String?
    /// The text of a `.dockerconfigjson`. Its credential helpers are never run.
    package var dockerConfig: String?
    /// For an `s3://` reference: credentials, region and endpoint, by the names of AWS's variables.
    package var s3: [String: String]?

    package init(token: String? = nil, username: String? = nil, password: String? = nil, dockerConfig: String? = nil) {
        self.token = token
        self.username = username
        self.password = password
        self.dockerConfig = dockerConfig
    }

    package var description: String { "[redacted]" }
}
