internal import Concurrency
internal import LinuxSystem
internal import Synchronization

/// Makes advance copies in the background, so that they can take longer than a run may hold the installer's lock.
final class LayerCopier: Sendable {
    enum State: Equatable, Sendable {
        case copying, complete
        case failed(String)
    }

    static let reasonToWait: String = "the layers of overlayfs are being copied"

    private let current = Mutex<State>(.copying)

    var state: State { current.withLock { $0 } }

    /// - Parameter work: may block.
    init(_ work: @escaping @Sendable () throws -> Void) {
        Task {
            do {
                try await OwnThread.run(named: "copy", work)
                self.current.withLock { $0 = .complete }
            } catch { self.current.withLock { $0 = .failed("\(error)") } }
        }
    }

    func wait(until deadline: Monotonic) async throws {
        while state == .copying, Monotonic.now < deadline { try await Task.sleep(for: .milliseconds(20)) }
    }
}
