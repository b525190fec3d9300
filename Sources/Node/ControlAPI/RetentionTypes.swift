/// What the holders have of one image.
package struct ImageRetention: Codable, Equatable, Sendable {
    /// The number of holders that have its rarest segment.
    package var copies: Int
    package var wantedCopies: Int
    /// Raw bytes that have at least one copy.
    package var retainedBytes: UInt64
    /// Why copies are missing: a code of docs/reference/status.md, "Retention". Nil if none is.
    package var reason: String?

    package init(copies: Int, wantedCopies: Int, retainedBytes: UInt64, reason: String? = nil) {
        self.copies = copies
        self.wantedCopies = wantedCopies
        self.retainedBytes = retainedBytes
        self.reason = reason
    }
}

/// A holder's `cluster.retain`, and how much of it is in use.
package struct RetentionBudget: Codable, Equatable, Sendable {
    package var budgetBytes: UInt64
    package var usedBytes: UInt64

    package init(budgetBytes: UInt64, usedBytes: UInt64) {
        self.budgetBytes = budgetBytes
        self.usedBytes = usedBytes
    }
}

/// `POST /v1/retain`: downloads an image, and asks the holders to keep it.
package struct RetainRequest: Codable, Equatable, Sendable {
    package var reference: String
    /// Replaces the node's Hub token or endpoint for the download. Holders use their own.
    package var hub: HubOverrides?
    /// For an `s3://` reference: the caller's credentials, region and endpoint, by the names of AWS's variables.
    package var s3: [String: String]?
    /// Whether to return only when the image is indexed and has all its copies.
    package var wait: Bool?

    package init(reference: String, hub: HubOverrides? = nil, s3: [String: String]? = nil, wait: Bool? = nil) {
        self.reference = reference
        self.hub = hub
        self.s3 = s3
        self.wait = wait
    }
}

/// Last line of `POST /v1/retain`.
package struct RetainReply: Codable, Equatable, Sendable {
    /// The download to this node.
    package var download: PrefetchReply
    package var retention: ImageRetention
    /// The duration of the whole call.
    package var seconds: Double

    package init(download: PrefetchReply, retention: ImageRetention, seconds: Double) {
        self.download = download
        self.retention = retention
        self.seconds = seconds
    }
}
