/// `POST /v1/events`. `GET` returns all events that are kept.
package struct EventsRequest: Codable, Equatable, Sendable {
    /// Only events after the one with this number. A number that chunkd has not reached, because it was restarted,
    /// means all.
    package var after: UInt64?

    package init(after: UInt64? = nil) { self.after = after }
}

/// A notable event on a node.
package struct NodeEvent: Codable, Equatable, Sendable {
    /// Closed set. A kind that only a newer chunkd knows is read as `other`.
    package enum Kind: String, Codable, CaseIterable, Sendable {
        case started
        case mounted, mountFailed, unmounted, imageRemoved
        /// Blobs became complete. No process of ours is on their read path any more.
        case fullyCached = "graduated"
        /// A reader got EIO or ENOSPC.
        case readFailed
        /// A source did not give the requested bytes.
        case sourceFailed
        /// A source sent wrong bytes.
        case sourceQuarantined
        case peerQuarantined
        /// Chunks on disk are damaged.
        case verifyFailed
        case peerJoined, peerSuspected, peerDied, peerLeft, peerRefused
        /// A peer reports that this node sent it wrong bytes.
        case complaint
        case certificateLoaded, certificateRejected
        case gateConnected, gateLost, gateRestarted
        /// Readers may have seen wrong data.
        case integrityGap
        case draining
        /// An access trace was recorded on this node, or the chunks that a trace names were fetched.
        case traceRecorded, traceReplayed
        /// A mounted image cannot be completed.
        case imageStranded
        /// A registry was unavailable, so a tag was resolved by an earlier answer.
        case tagFallback
        /// Data of the node was lost or came from a backup, and the installer has repaired the rest.
        case stateLost
        case other

        package init(from decoder: any Decoder) throws {
            self = Kind(rawValue: try decoder.singleValueContainer().decode(String.self)) ?? .other
        }
    }

    /// The number, which counts up from 1 since chunkd started.
    package var number: UInt64
    package var unixSeconds: Double
    package var kind: Kind
    /// The subject: an image, a blob, a node or a registry.
    package var subject: String
    package var detail: String
    /// Number of times that it happened within ten seconds.
    package var count: UInt64

    package init(
        number: UInt64, unixSeconds: Double, kind: Kind, subject: String, detail: String, count: UInt64 = 1
    ) {
        self.number = number
        self.unixSeconds = unixSeconds
        self.kind = kind
        self.subject = subject
        self.detail = detail
        self.count = count
    }
}

/// Answer to `GET` and `POST /v1/events`: oldest first.
package struct EventsReply: Codable, Equatable, Sendable {
    package var events: [NodeEvent]
    /// Number of the last event so far; 0 before the first.
    package var last: UInt64
    /// Number of events between `after` and the first listed event that are no longer kept.
    package var missed: UInt64

    package init(events: [NodeEvent], last: UInt64, missed: UInt64 = 0) {
        self.events = events
        self.last = last
        self.missed = missed
    }
}
