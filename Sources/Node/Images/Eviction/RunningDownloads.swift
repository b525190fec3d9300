import ChunkModel
import Synchronization

/// The bytes that downloads of whole layers and files have yet to write. Thread-safe.
final class RunningDownloads: Sendable {
    /// Limit of a size that is believed. Sizes come from registries, and their sums must not overflow.
    static let maxSize: UInt64 = 1 << 44

    private struct State {
        var downloads: [UInt64: (sizes: [Digest: UInt64], left: Double)] = [:]
        var lastID: UInt64 = 0
    }

    private let state: Mutex<State> = Mutex(State())

    /// - Parameter sizes: the bytes that each layer is expected to take.
    func begin(_ sizes: [Digest: UInt64]) -> UInt64 {
        state.withLock { state in
            state.lastID += 1
            state.downloads[state.lastID] = (sizes.mapValues { min($0, Self.maxSize) }, 1)
            return state.lastID
        }
    }

    func note(_ id: UInt64, done: UInt64, of total: UInt64) {
        state.withLock { $0.downloads[id]?.left = done < total ? 1 - Double(done) / Double(total) : 0 }
    }

    func end(_ id: UInt64) { state.withLock { $0.downloads[id] = nil } }

    /// A layer that several downloads wait for counts once.
    var unwritten: UInt64 {
        var layers: [Digest: UInt64] = [:]
        for (sizes, left) in state.withLock({ Array($0.downloads.values) }) {
            layers.merge(sizes.mapValues { UInt64(Double($0) * left) }, uniquingKeysWith: min)
        }
        return layers.values.reduce(0, +)
    }
}
