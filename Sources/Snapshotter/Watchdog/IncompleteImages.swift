import Containerd
import LinuxSystem
import Logging
import SwiftProtobuf

/// Removes unused incomplete images from containerd, during one absence of the agent.
struct IncompleteImages {
    private static let snapshotter = "chunkd"
    private static let lease = "chunkwatch"
    /// A pass reads all of the node's images. Unless a container has started or stopped, it is repeated only this often.
    private static let repeatInterval = Duration.seconds(300)
    /// Time in which the kubelet starts a container that it has created.
    private static let startSeconds: Double = 10

    private let client: ContainerdClient
    private let logger: Logger
    /// Snapshots that were found complete.
    private var complete: Set<String> = []
    /// The running containers at the last pass, if that left nothing to do.
    private var lastIdlePass: (tasks: Set<String>, at: ContinuousClock.Instant)?

    init(socket: String, logger: Logger) { (client, self.logger) = (ContainerdClient(socket: socket), logger) }

    mutating func forget() async throws {
        let tasks = Set(try await client.tasks().map(\.id))
        if let lastIdlePass, lastIdlePass.tasks == tasks, .now - lastIdlePass.at < Self.repeatInterval { return }
        lastIdlePass = nil
        try await client.removeLease(Self.lease, collecting: true)
        let leased = try await client.lease(Self.lease, seconds: 600)
        let result: Result<Bool, any Error>
        do { result = .success(try await pass(tasks, leased)) } catch { result = .failure(error) }
        // This also collects the forgotten images' snapshots, before another pull can find them.
        try await client.removeLease(Self.lease, collecting: true)
        if try result.get() { lastIdlePass = (tasks, .now) }
    }

    /// Returns whether there is nothing more to do.
    private mutating func pass(_ tasks: Set<String>, _ leased: ContainerdClient) async throws -> Bool {
        var tops: [String: String] = [:]
        for image in try await client.storedImages() { tops[image.name] = image.snapshots[Self.snapshotter] }
        let all = try await client.containers().filter { $0.snapshotter == Self.snapshotter }
        if tops.isEmpty, all.isEmpty { return true }
        let recent = WallClock.seconds - Self.startSeconds
        let starting = Set(all.filter { Double($0.createdAt.seconds) > recent }.map(\.id)).subtracting(tasks)
        let containers = all.map { container in
            // The CRI never starts a container twice. Other clients do.
            let mayRun =
                tasks.contains(container.id) || starting.contains(container.id)
                || container.labels["io.cri-containerd.kind"] != "container"
            return RemovalPlan.Container(snapshot: container.snapshotKey, mayRun: mayRun)
        }
        let parents = Dictionary(try await client.snapshots(of: Self.snapshotter).map { ($0.name, $0.parent) }) { $1 }
        let candidates = Set(tops.values).union(containers.compactMap { parents[$0.snapshot] }).subtracting([""])
        let incomplete = try await incomplete(among: candidates, leased)
        let plan = RemovalPlan(tops: tops, containers: containers, parents: parents, incomplete: incomplete)
        for name in plan.images {
            try await client.removeImage(name)
            logger.warning(
                "forgot an incomplete image, so that the kubelet pulls it again", metadata: ["image": "\(name)"])
        }
        for key in plan.snapshots { try await client.removeSnapshot(key, from: Self.snapshotter) }
        return plan.isEmpty && (starting.isEmpty || incomplete.isEmpty)
    }

    /// chunksnap refuses a view exactly where it would refuse a container.
    private mutating func incomplete(among names: Set<String>, _ leased: ContainerdClient) async throws -> Set<String> {
        var found: Set<String> = []
        for name in names.subtracting(complete).sorted() {
            do {
                _ = try await leased.prepare("\(Self.lease)-\(name)", parent: name, in: Self.snapshotter, isView: true)
                complete.insert(name)
            } catch let error as RPCError where [.failedPrecondition, .notFound].contains(error.code) {
                if error.code == .failedPrecondition { found.insert(name) }
            }
        }
        return found
    }
}
