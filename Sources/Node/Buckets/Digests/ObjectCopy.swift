import Concurrency
import LinuxSystem
import OCISpec
import RegistryClient

/// A temporary copy of an object that this node has read to learn its digest. The gate takes only files with a known
/// digest, so without the copy the node would download the object a second time. Thread-safe.
final class ObjectCopy: Sendable {
    private struct State {
        /// Nil once it is lost or no longer needed.
        var file: File?
        var size: UInt64 = 0
        var served: RangeSet<UInt64> = RangeSet()
    }

    private static let pieceSize: UInt64 = 1 << 20

    private let size: UInt64
    private let work: WorkQueue
    private let state: Monitor<State>

    init(size: UInt64, in directory: String, work: WorkQueue) {
        (self.size, self.work) = (size, work)
        let file: File? = tolerating("cannot create a temporary copy") { try File.scratch(in: directory) }
        state = Monitor(State(file: file))
    }

    deinit { drop() }

    var exists: Bool { state.withLock { $0.file != nil } }

    /// Appends the next bytes. It blocks.
    func append(_ bytes: [UInt8], at offset: UInt64) {
        guard let file: File = state.withLock({ $0.file }) else { return }
        do throws(SystemError) { try file.writeAll(bytes, at: offset) } catch {
            ToleratedErrors.note("cannot write a temporary copy", error)
            drop()
        }
        state.withLock { $0.size += UInt64(bytes.count) }
    }

    /// Returns whether it has filled the range. It ends once all of it has been read.
    func serve(_ target: RangeTarget) async -> Bool {
        guard let file: File = state.withLock({ $0.size == size ? $0.file : nil }) else { return false }
        let range: Range<UInt64> = target.rest
        do throws(RegistryError) {
            try await target.copy { rest throws(RegistryError) in
                let count = Int(min(Self.pieceSize, UInt64(rest.count)))
                let bytes: [UInt8]? = await work.run {
                    tolerating("cannot read a temporary copy") { try file.bytes(at: rest.lowerBound, count: count) }
                }
                guard let bytes, !bytes.isEmpty else { throw RegistryError(.localFile, "the copy is unreadable") }
                return bytes
            }
        } catch { return false }
        let isUsedUp: Bool = state.withLock { state in
            state.served.insert(contentsOf: range)
            return state.served.ranges.first == 0..<size
        }
        if isUsedUp { drop() }
        return true
    }

    /// Returns whether it has freed any space.
    @discardableResult
    func drop() -> Bool {
        guard let file: File = state.withLock({ $0.file.take() }) else { return false }
        // Closing the last descriptor of a large unlinked file blocks.
        work.post { withExtendedLifetime(file) {} }
        return true
    }
}
