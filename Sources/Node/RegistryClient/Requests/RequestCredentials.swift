import OCISpec

/// The credentials that come with one request to the agent. Its description shows none of them.
package struct RequestCredentials: Hashable, Sendable, CustomStringConvertible {
    /// For `hubEndpoint`, or else for the node's Hub.
    package var hubToken: String?
    package var hubEndpoint: String?
    package var username: String?
    package var password: String?
    /// The text of a docker `config.json`. Its credential helpers are never run.
    package var dockerConfig: String?
    package var bucket: BucketProfile?
    /// Whether the request must not benefit from the node's credentials, or from those of other requests.
    package var isExclusive: Bool

    package init(
        hubToken: String? = nil, hubEndpoint: String? = nil, username: String? = nil, password: String? = nil,
        dockerConfig: String? = nil, bucket: BucketProfile? = nil, isExclusive: Bool = false
    ) {
        (self.hubToken, self.hubEndpoint, self.username, self.password) = (hubToken, hubEndpoint, username, password)
        (self.dockerConfig, self.bucket, self.isExclusive) = (dockerConfig, bucket, isExclusive)
    }

    /// The token and endpoint that the Hub's own client would use. Blocks while it reads the token file.
    package init(environment: [String: String]) throws(RegistryError) {
        let hub: HubEnvironment = HubEnvironment(environment)
        self.init(hubToken: try hub.source(isRequired: true)?.read()?.value, hubEndpoint: hub.endpoint)
    }

    package var description: String { isExclusive ? "exclusive credentials" : "credentials" }
}
