/// The `RateLimit` header (draft-ietf-httpapi-ratelimit-headers-09), such as `"api";r=0;t=55`.
package enum RateLimitHeader {
    /// The time until all exhausted quotas are reset, at most `limit`. Nil if the value names none.
    package static func delay(_ value: String, limit: Duration) -> Duration? {
        guard value.utf8.count <= OCILimits.maxHeaderValueLength else { return nil }
        let seconds: [UInt32] = value.filter { !$0.isWhitespace }.split(separator: ",").compactMap { quota in
            let parameters: [Substring] = quota.split(separator: ";")
            guard parameters.contains("r=0") else { return nil }
            return parameters.first { $0.hasPrefix("t=") }.flatMap { UInt32($0.dropFirst(2)) }
        }
        return seconds.max().map { min(.seconds($0), limit) }
    }
}
