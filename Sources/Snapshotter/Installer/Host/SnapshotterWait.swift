internal import ChunkCore
internal import Containerd
internal import NIOCore
internal import NodePlan
internal import SwiftProtobuf

/// Delays a start of containerd until chunksnap answers, since the CRI skips the images of a silent snapshotter. A
/// connection proves nothing: chunkgate holds the socket, and queues its clients.
struct SnapshotterWait {
    /// containerd must also start without chunksnap. `UnlistedImages` then restores the CRI's list.
    private static let limit = Duration.seconds(20)
    /// chunksnap refuses this call without any work, once it serves.
    private static let method = "/grpc.health.v1.Health/Check"

    private let socket: String

    init(socket: String) { self.socket = socket }

    init(gateOptions: [String]) throws(InstallError) {
        let words = gateOptions.map(PathArgument.path)
        guard let socket = words.flag("snapshotter-socket") ?? words.flag("run-dir").map({ $0 + "/snapshotter.sock" })
        else { throw InstallError("expected the output of chunkctl gate-options") }
        self.socket = socket
    }

    func run() async {
        let deadline = ContinuousClock.now + Self.limit
        while ContinuousClock.now < deadline {
            do {
                let client = RPCClient(socket: socket, timeout: TimeAmount(deadline - ContinuousClock.now))
                let _: Google_Protobuf_Empty = try await client.call(Self.method, Google_Protobuf_Empty())
                return
            } catch {
                if (error as? RPCError)?.code == .unimplemented { return }
                try? await Task.sleep(for: .milliseconds(50))
            }
        }
        let seconds = Self.limit.components.seconds
        InstallLog().say("chunksnap has not answered on \(socket) within \(seconds) s: starting containerd anyway")
    }
}
