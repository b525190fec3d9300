import Concurrency
import HTTPServing
import HTTPTransfer
import LinuxSystem
import NIOCore
import RegistryClient
import Synchronization
import Telemetry

/// Bytes on their way from the registry to one client, which verifies them. Nothing is stored.
final class RelayedBody: StreamedBody {
    private struct State {
        var head: ResponseHead?
        var failure: RegistryError?
        var bytes = ByteBuffer()
        var isEnded = false
    }

    private final class Pipe: Sendable {
        let state = Mutex(State())
        let changed = Signal()
    }

    /// The download pauses while this many bytes wait for the client.
    private static let maxWaiting = 256 << 10

    private let pipe = Pipe()
    private let control: TransferControl
    private let download: Task<Void, Never>
    private let counter: Counter?
    private let slot: FairAllowance.Share?

    /// - Parameter slot: is held until the client has the last byte, or is gone.
    init(
        _ control: TransferControl, slot: FairAllowance.Share?, counter: Counter?,
        read: @escaping @Sendable (TransferControl, TransferSink) async throws -> Void
    ) {
        self.control = control
        self.counter = counter
        self.slot = slot
        let sink = TransferSink(
            head: { [pipe] head in
                pipe.state.withLock { $0.head = head }
                pipe.changed.wake()
                return .deliver(limit: .max)
            },
            body: { [pipe] piece in
                defer { pipe.changed.wake() }
                return pipe.state.withLock { state in
                    guard state.bytes.readableBytes < Self.maxWaiting else { return .pause }
                    state.bytes.writeBytes(piece)
                    return .continue
                }
            })
        download = Task { [pipe] in
            // After a failure the body is short, and the client sees its connection close.
            await tolerating("the mirror cannot relay a response") {
                do { try await read(control, sink) } catch {
                    pipe.state.withLock { $0.failure = error as? RegistryError }
                    // A refusal is no fault of the mirror.
                    if (error as? RegistryError)?.code != .unauthorized { throw error }
                }
            }
            pipe.state.withLock { $0.isEnded = true }
            pipe.changed.wake()
        }
    }

    deinit { download.cancel() }

    /// Waits for the head of the response, if `read` passes one on.
    func head() async throws(RegistryError) -> ResponseHead {
        await pipe.changed.wait { pipe.state.withLock { $0.isEnded || $0.head != nil } }
        let (head, failure) = pipe.state.withLock { ($0.head, $0.failure) }
        guard let head else { throw failure ?? RegistryError(.cancelled, "cancelled") }
        return head
    }

    func next() async -> ByteBuffer? {
        await pipe.changed.wait { pipe.state.withLock { $0.isEnded || $0.bytes.readableBytes > 0 } }
        let bytes = pipe.state.withLock { exchange(&$0.bytes, with: ByteBuffer()) }
        control.resume()
        counter?.increment(by: UInt64(bytes.readableBytes))
        return bytes.readableBytes > 0 ? bytes : nil
    }
}
