/// Keeps containerd from dividing a layer into parallel ranges.
///
/// It sends all ranges to the host that has answered the first, and fails the pull if one of them fails. It divides no
/// response of unknown length, and resumes such a response at its next host. A layer arrives at the mirror in order
/// anyway, so ranges would not make it faster.
package enum ParallelRanges {
    /// Earlier releases of 2.1 take a response of unknown length for an empty one.
    private static let firstRelease: [Int] = [2, 1, 3]

    /// Whether the response to a request with these headers should leave out its length.
    package static func areAvoidable(range: String?, userAgent: String?) -> Bool {
        let product: String = "containerd/"
        guard range?.hasSuffix("-") == true, let agent = userAgent, agent.hasPrefix(product) else { return false }
        let version: Substring = agent.dropFirst(product.count).trimmingPrefix("v").prefix { $0.isNumber || $0 == "." }
        let release: [Int] = version.split(separator: ".").prefix(firstRelease.count).compactMap { Int($0) }
        return release.count == firstRelease.count && !release.lexicographicallyPrecedes(firstRelease)
    }
}
