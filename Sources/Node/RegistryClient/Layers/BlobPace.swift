import HTTPTransfer
import Synchronization

/// Keeps a whole blob within the rate limits as it arrives. Paid in advance, a large one would leave its client without
/// bytes for minutes. Thread-safe.
final class BlobPace: Sendable {
    private static let installment: UInt64 = 1 << 20

    let control: TransferControl
    private let size: UInt64
    private let admit: @Sendable (UInt64) async throws -> Void
    private let state: Mutex<(paid: UInt64, payment: Task<Void, Never>?)> = Mutex((0, nil))

    init(size: UInt64, _ control: TransferControl, admit: @escaping @Sendable (UInt64) async throws -> Void) {
        (self.size, self.control, self.admit) = (size, control, admit)
    }

    deinit { state.withLock { $0.payment }?.cancel() }

    /// Whether the bytes up to `end` are paid for. If not, the transfer must pause, and is resumed when more are.
    func allows(upTo end: UInt64) -> Bool {
        state.withLock { state in
            // One installment ahead, so that a transfer without a limit seldom pauses.
            if state.payment == nil, state.paid < min(size, end + Self.installment) {
                state.payment = Task { [weak self, admit, bytes = min(Self.installment, size - state.paid)] in
                    // It fails only when it is cancelled.
                    try? await admit(bytes)
                    self?.state.withLock { $0 = ($0.paid + bytes, nil) }
                    self?.control.resume()
                }
            }
            return min(size, end) <= state.paid
        }
    }
}
