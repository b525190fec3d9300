import ChunkCore
import Concurrency
import HTTPServing
import HTTPTransfer
import LinuxSystem
import NIOCore
import OCISpec
import RegistryClient
import Synchronization

/// A range of a blob on its way from the registry to one client, which verifies it. Nothing is stored.
final class RelayedBlob: StreamedBody {
    private final class Pipe: Sendable {
        let state = Mutex((bytes: ByteBuffer(), isEnded: false))
        let changed = Signal()
    }

    /// The download pauses while this many bytes wait for the client.
    private static let maxWaiting = 256 << 10

    private let pipe = Pipe()
    private let control: TransferControl
    private let download: Task<Void, Never>
    private let onBytes: @Sendable (Int) -> Void

    init(
        _ digest: Digest, range: Range<UInt64>, of repository: Reference, from registry: RegistryClient,
        onBytes: @escaping @Sendable (Int) -> Void
    ) {
        self.onBytes = onBytes
        control = registry.makeControl()
        download = Task { [pipe, control] in
            // After a failure the body is short, and the client sees its connection close.
            await tolerating("the mirror cannot relay a blob") {
                // A client that stalls must not keep a connection from the pieces, which have the priority `bulk`.
                try await registry.blobRange(
                    digest, of: repository, range: range, priority: .prefetch, control: control
                ) {
                    piece in
                    defer { pipe.changed.wake() }
                    return pipe.state.withLock { state in
                        guard state.bytes.readableBytes < Self.maxWaiting else { return .pause }
                        state.bytes.writeBytes(piece)
                        return .continue
                    }
                }
            }
            pipe.state.withLock { $0.isEnded = true }
            pipe.changed.wake()
        }
    }

    deinit { download.cancel() }

    func next() async -> ByteBuffer? {
        await pipe.changed.wait { pipe.state.withLock { $0.isEnded || $0.bytes.readableBytes > 0 } }
        let bytes = pipe.state.withLock { exchange(&$0.bytes, with: ByteBuffer()) }
        control.resume()
        onBytes(bytes.readableBytes)
        return bytes.readableBytes > 0 ? bytes : nil
    }
}
