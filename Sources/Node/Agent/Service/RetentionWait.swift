import ControlAPI
import Images

/// Decides when waiting for the holders is futile. A value; `now` is on a monotonic clock.
struct RetentionWait {
    /// A refusal may predate the request, and a node that has just started may not know the holders yet.
    static let timeout: Duration = .seconds(10)

    var areHoldersCertified: Bool = true
    private let reference: String
    private let hasIndexer: Bool
    private var refusedSince: Duration?

    init(for reference: String, hasIndexer: Bool) {
        self.reference = reference
        self.hasIndexer = hasIndexer
    }

    /// Throws once reasons that time does not resolve have lasted for `timeout`.
    mutating func check(_ reason: RetentionProgress.Reason, now: Duration) throws(ControlError) {
        guard let refusal: ControlError = refusal(reason) else {
            refusedSince = nil
            return
        }
        let since: Duration = refusedSince ?? now
        refusedSince = since
        if reason == .unshared || now - since >= Self.timeout { throw refusal }
    }

    /// Nil if waiting may help.
    private func refusal(_ reason: RetentionProgress.Reason) -> ControlError? {
        func error(_ code: ControlError.Code, _ cause: String, _ hint: String = "") -> ControlError {
            ControlError(code, "cannot retain \(reference): \(cause)", hint: hint)
        }
        return switch reason {
        case .noHolders: error(.conflict, "the cluster has no holders", "set cluster.retain on nodes that stay")
        case .unshared: error(.conflict, "it is in cluster.unshared")
        case .unauthorized where !areHoldersCertified:
            error(.unauthorized, "no holder is certified for private images", ClusterDoctor.certifyHolder)
        case .unauthorized: error(.unauthorized, "the holders may not pull it", ClusterDoctor.trustHolders)
        case .noSpace:
            error(
                .noSpace, "the holders have no room for it",
                "raise cluster.retain (the chart's retain.size), or add holders; chunkctl images --cluster shows their budgets"
            )
        case .noIndex where !hasIndexer: error(.conflict, "it has no lazy index", "set indexer.address")
        default: nil
        }
    }

    /// The phase of a progress report.
    static func phase(_ reason: RetentionProgress.Reason) -> String {
        switch reason {
        case .noIndex: "indexer"
        case .copying, .incomplete: "retain"
        default: "holders"
        }
    }
}
