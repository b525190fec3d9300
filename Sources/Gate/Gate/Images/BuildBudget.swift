import ChunkCore
import Glibc
import ImageFormat

/// What a build may cost in one class of `BootstrapBuilds`. Headers do not predict that: a few of them can imply millions
/// of directories, long tables of holes, or a search in a huge layer below. Use it from one thread.
final class BuildBudget {
    /// The limit of the class, in bytes of headers. Nil in the last class, which has only the limits of the formats.
    private let limit: Int?
    private var bootstrapBytesRead: UInt64 = 0
    /// Whether the build has failed only for this budget, as far as is known.
    private(set) var isExceeded: Bool = false

    init(_ limit: UInt64?) { self.limit = limit.map { Int($0) } }

    /// An ordinary file takes less of both than of its layer's headers.
    var treeSize: Int { limit ?? LayerTree.maxSize }
    var bootstrapSize: Int { limit.map { $0 / 2 } ?? Limits.maxBootstrapSize }

    /// Call it before an existing bootstrap is read and checked.
    func charge(reading bytes: UInt64) throws(StoreError) {
        bootstrapBytesRead += bytes
        // A bootstrap has about an eighth of the bytes for a file.
        guard let limit, bootstrapBytesRead > limit / 8 else { return }
        throw exceed("bootstraps")
    }

    /// The error that passes a build to the next class, because these inputs are too large.
    func exceed(_ inputs: String) -> StoreError {
        isExceeded = true
        return StoreError(.limit, "the \(inputs) are too large for this class of builds", errno: EFBIG)
    }

    /// Notes an error of a tree or a writer that was given this budget's sizes.
    func note(_ error: any Error) {
        let isLimit: Bool =
            (error as? LayerError)?.code == .limitExceeded || (error as? ErofsError)?.code == .limitExceeded
        if isLimit, limit != nil { isExceeded = true }
    }
}
