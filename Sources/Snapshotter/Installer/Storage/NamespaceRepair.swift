internal import Containerd
internal import LinuxSystem
internal import NodePlan
internal import SwiftProtobuf

/// Carries out a `Reconciliation`. containerd's lists omit the snapshots that chunksnap lacks, so those are found by what
/// refers to them.
struct NamespaceRepair {
    private struct Label: Hashable { let blob: String, key: String, snapshot: String }

    /// The names of images, and the numbers of labels and containers, that a repair has removed.
    struct Removed: Equatable {
        var images: Set<String> = []
        var labels: Int = 0
        var containers: Int = 0
    }

    /// Time in which the kubelet starts a container that it has created.
    private static let startSeconds: Double = 10

    let namespace: String
    let plan: Reconciliation
    private let client: ContainerdClient
    private let labels: Set<Label>

    /// Reads, and changes nothing.
    /// - Parameter isIdle: whether the node has no running containers on chunksnap.
    init(socket: String, namespace: String, stranded: Set<String>, isIdle: Bool) async throws {
        let client = ContainerdClient(socket: socket, namespace: namespace, timeout: .seconds(300))
        (self.client, self.namespace) = (client, namespace)
        var (labels, containers) = try await Self.references(client, isIdle: isIdle)
        let parents = Dictionary(try await client.snapshots(of: "chunkd").map { ($0.name, $0.parent) }) { $1 }
        if (labels.map(\.snapshot) + containers.map(\.snapshot)).contains(where: { parents[$0] == nil }) {
            // What was removed while the snapshots were listed is not lost.
            let later = try await Self.references(client, isIdle: isIdle)
            let known: Set<String> = Set(containers.map(\.snapshot))
            labels.formIntersection(later.labels)
            containers = later.containers.filter { known.contains($0.snapshot) }
        }
        self.labels = labels
        // Only the kubelet pulls an image again by itself.
        plan = Reconciliation(parents: parents, stranded: namespace == "k8s.io" ? stranded : [], containers: containers)
    }

    private static func references(
        _ client: ContainerdClient, isIdle: Bool
    ) async throws -> (labels: Set<Label>, containers: Set<Reconciliation.Container>) {
        let labels: [Label] = try await client.blobs().flatMap { blob in
            blob.labels.filter { ($0.key + "/").hasPrefix(ContainerdImage.snapshotLabel + "chunkd/") }
                .map { Label(blob: blob.digest, key: $0.key, snapshot: $0.value) }
        }
        let all: [WireContainer] = try await client.containers().filter { $0.snapshotter == "chunkd" }
        let tasks: Set<String> = isIdle ? [] : Set(try await client.tasks().map(\.id))
        let recent: Double = isIdle ? .infinity : WallClock.seconds - startSeconds
        let containers: [Reconciliation.Container] = all.filter { !$0.snapshotKey.isEmpty }.map {
            let isLive: Bool = tasks.contains($0.id) || Double($0.createdAt.seconds) > recent
            return .init(snapshot: $0.snapshotKey, mayRun: isLive || $0.labels["io.cri-containerd.kind"] == nil)
        }
        return (Set(labels), Set(containers))
    }

    private var stale: Set<Label> { labels.filter { !plan.usable.contains($0.snapshot) } }

    func releasesLeases(isLossKnown: Bool) -> Bool { isLossKnown || !stale.isEmpty }

    /// The labels go last, since the next run finds the rest by them.
    /// - Parameter isLossKnown: has the leases searched too. They also hold the pending layers of pulls, which no list shows.
    func perform(isLossKnown: Bool, _ removed: inout Removed) async throws {
        let stale: Set<Label> = self.stale
        if !stale.isEmpty, namespace == "k8s.io" {
            let configs: Set<String> = Set(stale.map(\.blob))
            removed.images.formUnion(
                try await client.forget {
                    configs.contains($0.config)
                        && plan.needsPull(top: $0.snapshots["chunkd"], worksOnOverlayfs: $0.worksOnOverlayfs)
                })
        }
        // The container's record stays, with its logs and exit status.
        for key in plan.dropped where try await client.removeSnapshot(key, from: "chunkd") { removed.containers += 1 }
        if releasesLeases(isLossKnown: isLossKnown) {
            for lease in try await client.leases() {
                try await client.release(snapshotsOf: "chunkd", from: lease.id, except: plan.usable)
            }
        }
        for label in stale {
            do { try await client.label(label.blob, label.key, nil) } catch let error as RPCError
                where error.code == .notFound
            {}
            removed.labels += 1
        }
    }
}
