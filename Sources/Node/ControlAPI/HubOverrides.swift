/// The caller's Hub token and endpoint, which replace the node's for one request with an `hf://` reference.
package struct HubOverrides: Codable, Equatable, Sendable, CustomStringConvertible {
    package var token: String?
    /// A URL, as in `HF_ENDPOINT`. The node's token is not sent to another endpoint than the node's.
    package var endpoint: String?

    package init(token: String? = nil, endpoint: String? = nil) {
        self.token = token
        self.endpoint = endpoint
    }

    package var description: String { "[redacted]" }
}
