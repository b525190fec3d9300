internal import Containerd
internal import LinuxSystem
internal import NodePlan
internal import SwiftProtobuf

extension Activity {
    /// - Parameter startedAt: containerd's start, in seconds since 1970.
    init(of client: ContainerdClient, startedAt: Int, isAwaited: Bool) async throws {
        self.init()
        self.isAwaited = isAwaited
        let now = Int(WallClock.seconds)
        func item(_ id: String, _ time: Google_Protobuf_Timestamp) -> Item { Item(id, age: now - Int(time.seconds)) }
        uptime = now - startedAt
        leases = try await client.leases().map { item($0.id, $0.createdAt) }
        if !operations.isEmpty, !isAwaited {
            downloads = try await client.ingests().map { item($0.ref, $0.updatedAt) }
            // The rest costs more, and most looks at a busy node end here.
            guard reasonToWait == nil || downloads.isEmpty else { return }
            for snapshotter in ["overlayfs", "chunkd"] {
                do {
                    let active = try await client.snapshots(of: snapshotter).filter { $0.kind == .active }
                    snapshots += active.map { item($0.name, $0.createdAt) }
                } catch {
                    // A snapshotter may not be registered. A broken one must not prevent the restart that repairs it.
                    let code: RPCError.Code? = (error as? RPCError)?.code
                    if code != .invalidArgument, code != .notFound {
                        ToleratedErrors.note("cannot list snapshots", error)
                    }
                }
            }
        }
        containers = try await client.containers().map { item($0.id, $0.createdAt) }
        let service = "/runtime.v1.RuntimeService/"
        let pods: ListedPods = try await client.calls.call(service + "ListPodSandbox", Google_Protobuf_Empty())
        let listed: ListedContainers = try await client.calls.call(service + "ListContainers", Google_Protobuf_Empty())
        started = Set(pods.pods.map(\.id) + listed.containers.filter { $0.state != 0 }.map(\.id))
        let occupied = Set(listed.containers.map(\.pod))
        emptyPods = pods.pods.filter { $0.state == 0 && !occupied.contains($0.id) }
            .map { Item($0.id, age: now - Int($0.createdAt / 1_000_000_000)) }
    }
}

extension NodeFiles {
    /// The controller asks each of 5,000 tainted nodes every 10 s.
    private static let awaitedSeconds = 15

    /// Whether the controller has just asked this pod's agent, and only the installer was missing. Anyone can reach that
    /// port, so the request must have named the pod's UID.
    func isAwaited(pod uid: String?, runDirectory: String) -> Bool {
        let path = runDirectory + "/awaited"
        guard let uid, linkTarget(path) == nil, text(path, limit: uid.utf8.count) == uid,
            let time = try? File(naming: local(path)).modificationSeconds()
        else { return false }
        return abs(Int(WallClock.seconds) - time) <= Self.awaitedSeconds
    }
}
