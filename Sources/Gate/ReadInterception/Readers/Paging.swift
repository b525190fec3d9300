import ChunkCore
import Glibc

/// Interprets the ranges of the kernel's requests.
///
/// A file begins at any block of its blob, and fanotify widens a range to whole pages of the blob. So if pages are
/// larger than blocks, a request for one page may cover two, and adjacent requests may share one.
package struct Paging: Sendable {
    package static let current = Paging(pageSize: UInt64(sysconf(Int32(_SC_PAGESIZE))))

    private let pageSize: UInt64
    private var widening: UInt64 { pageSize > Limits.blockSize ? pageSize : 0 }

    package init(pageSize: UInt64) { self.pageSize = pageSize }

    package func isOnePage(_ request: Range<UInt64>) -> Bool {
        request.upperBound - request.lowerBound <= pageSize + widening
    }

    /// Whether two requests have more in common than the page in which one ends and the other begins.
    package func overlap(_ first: Range<UInt64>, _ second: Range<UInt64>) -> Bool {
        let shared: Range<UInt64> = first.clamped(to: second)
        guard !shared.isEmpty else { return false }
        return shared.upperBound - shared.lowerBound > widening || shared == first || shared == second
    }
}
