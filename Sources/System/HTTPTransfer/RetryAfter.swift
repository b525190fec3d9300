import CCurl

/// Dates in HTTP headers (RFC 9110 section 5.6.7).
package enum HTTPDate {
    /// Seconds since 1970, or nil when the text is not a date.
    package static func seconds(_ value: String) -> Int64? {
        let seconds = Int64(curl_getdate(value, nil))
        return seconds < 0 ? nil : seconds
    }
}

/// `Retry-After` (RFC 9110 section 10.2.3).
package enum RetryAfter {
    /// The time to wait: delay-seconds, or an HTTP date minus `now` (seconds since 1970). It is never below zero and
    /// never above `limit`. Nil when the value is neither.
    package static func delay(_ value: String, now: Int64, limit: Duration) -> Duration? {
        let words = value.split { $0 == " " || $0 == "\t" }
        if words.count == 1, words[0].utf8.allSatisfy({ (48...57).contains($0) }) {
            return Int64(words[0]).map { min(.seconds($0), limit) } ?? limit
        }
        return HTTPDate.seconds(value).map { min(max(.seconds($0) - .seconds(now), .zero), limit) }
    }
}
