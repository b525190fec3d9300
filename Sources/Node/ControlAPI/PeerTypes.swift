/// One node of the cluster as seen from here.
package struct PeerSummary: Codable, Equatable, Sendable {
    package var name: String
    /// `alive`, `suspect`, `dead` or `left`; this node is `self`.
    package var state: String
    package var zone: String
    /// The identity that its certificate must have: `spiffe://TRUST-DOMAIN/chunkd/node/NAME`.
    package var identity = ""
    /// `ip:port`.
    package var address: String
    package var version: String
    /// The commit that its chunkd was built from; nil if unknown.
    package var commit: String?
    /// Duration of a small request; nil before the first.
    package var roundTripSeconds: Double?
    /// Image bytes that we received from it and sent to it, since chunkd started.
    package var receivedBytes: UInt64 = 0
    package var sentBytes: UInt64 = 0
    /// The chunks among those bytes, without whole blobs and metadata.
    package var receivedChunkBytes: UInt64 = 0
    package var sentChunkBytes: UInt64 = 0
    package var requests: UInt64 = 0
    package var failures: UInt64 = 0
    /// Estimated bytes per second while it sends.
    package var throughputBytesPerSecond: Double?
    /// Its score as a source, from earlier requests: 1 when it is as fast as expected or faster, 0 when it is not
    /// used. Nil before the first request.
    package var score: Double?
    /// Numbers of the blobs that it says it has.
    package var completeBlobs = 0
    package var partialBlobs = 0
    package var registeredBlobs = 0
    /// Why the peer is not used. The following fields are the remaining times.
    package var quarantine: String?
    package var quarantineSeconds: Double?
    package var backOffSeconds: Double?
    /// Why it is missing or not used: the `reason` of a `ClusterProblem`.
    package var problem: String?

    package init(name: String, state: String, zone: String, address: String, version: String) {
        self.name = name
        self.state = state
        self.zone = zone
        self.address = address
        self.version = version
    }
}

/// A reason why this node or another one is missing from the cluster, or is not used.
package struct ClusterProblem: Codable, Equatable, Sendable {
    /// A stable code, such as `seed_unreachable` or `other_ca`. docs/reference/status.md lists them.
    package var reason: String
    /// The check of `chunkctl doctor` that reports it.
    package var check: String
    /// `ok` for what needs no action, such as a denied node. Only faults of this node itself are `fail`.
    package var status: DoctorCheck.Status
    /// The other member that it concerns, if any.
    package var node: String?
    /// `ip:port`, or the IP address of a client.
    package var address: String?
    package var found: String
    /// How to fix it.
    package var advice: String

    package init(
        reason: String, check: String, status: DoctorCheck.Status, node: String? = nil, address: String? = nil,
        found: String, advice: String
    ) {
        self.reason = reason
        self.check = check
        self.status = status
        self.node = node
        self.address = address
        self.found = found
        self.advice = advice
    }
}

/// Answer to `GET /v1/peers`.
package struct PeersReply: Codable, Equatable, Sendable {
    /// False when chunkd has no certificate, and therefore no peers.
    package var enabled: Bool
    package var node: String
    package var trustDomain: String
    /// When this node's certificate expires, in seconds since 1970.
    package var certificateExpiresUnixSeconds: Int64?
    package var peers: [PeerSummary]
    /// This node's problems, then those of others: up to eight per reason and a count of the rest.
    package var problems: [ClusterProblem] = []

    package init(
        enabled: Bool, node: String = "", trustDomain: String = "", certificateExpires: Int64? = nil,
        peers: [PeerSummary] = [], problems: [ClusterProblem] = []
    ) {
        self.enabled = enabled
        self.node = node
        self.trustDomain = trustDomain
        certificateExpiresUnixSeconds = certificateExpires
        self.peers = peers
        self.problems = problems
    }
}
