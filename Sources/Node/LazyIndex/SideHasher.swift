import ChunkCore
import Concurrency
import Integrity
import LinuxSystem

/// Hashes a stream on another thread of the producer's queue. If none is free, the producer does it, so a busy queue
/// cannot block it. One producer at a time; its calls block.
final class SideHasher: @unchecked Sendable {
    // @unchecked: only the producer uses `filling`, and `State.isHashing` guards `hasher`.

    private struct State {
        /// Includes the block that is being hashed.
        var blocks: [[UInt8]] = []
        var isHashing: Bool = false
    }

    /// 4 × 512 KiB = 2 MiB wait at most.
    private static let maxBlocks: Int = 4
    private static let blockSize: Int = 512 << 10

    private let work: WorkQueue?
    private let state = Monitor(State())
    private var hasher = SHA256()
    private var filling: [UInt8] = []

    /// - Parameter work: nil if the producer hashes everything.
    init(on work: WorkQueue?) { self.work = work }

    func update(_ bytes: UnsafeRawBufferPointer) {
        guard let work else { return hasher.update(bytes) }
        var rest: UnsafeRawBufferPointer = bytes
        while !rest.isEmpty {
            let count: Int = min(rest.count, Self.blockSize - filling.count)
            filling.reserveCapacity(Self.blockSize)
            filling.append(contentsOf: UnsafeRawBufferPointer(rebasing: rest[..<count]))
            rest = UnsafeRawBufferPointer(rebasing: rest[count...])
            guard filling.count == Self.blockSize else { return }
            wait(leaving: Self.maxBlocks - 1)
            state.withLock { $0.blocks.append(exchange(&filling, with: [])) }
            work.post { [self] in while hashBlock() {} }
        }
    }

    func finalize() -> Digest {
        wait(leaving: 0)
        filling.withUnsafeBytes { hasher.update($0) }
        return hasher.finalize()
    }

    private func wait(leaving count: Int) {
        while state.withLock({ $0.blocks.count > count }) {
            if !hashBlock() { _ = state.wait { $0.isHashing && $0.blocks.count > count ? nil : true } }
        }
    }

    /// False if there is none, or another thread is hashing.
    private func hashBlock() -> Bool {
        let block: [UInt8]? = state.withLock { state in
            guard !state.isHashing, let first = state.blocks.first else { return nil }
            state.isHashing = true
            return first
        }
        guard let block else { return false }
        block.withUnsafeBytes { hasher.update($0) }
        state.update { state in
            state.blocks.removeFirst()
            state.isHashing = false
        }
        return true
    }
}
