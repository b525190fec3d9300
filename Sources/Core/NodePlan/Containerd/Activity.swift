/// What containerd is doing, as far as a restart would break it. Ages are in seconds.
package struct Activity: Equatable, Sendable {
    package struct Item: Equatable, Sendable {
        package var id: String
        package var age: Int

        package init(_ id: String, age: Int) { (self.id, self.age) = (id, age) }
    }

    /// The age of containerd's process.
    package var uptime = 0
    package var leases: [Item] = []
    /// The age of each download's last write.
    package var downloads: [Item] = []
    /// Active snapshots.
    package var snapshots: [Item] = []
    /// containerd's records of containers and sandboxes.
    package var containers: [Item] = []
    /// The sandboxes and containers that the CRI has started, whether they still run or not.
    package var started: Set<String> = []
    /// Ready sandboxes that have no container.
    package var emptyPods: [Item] = []
    /// Whether only the installer keeps the startup taint on the node. The pods that tolerate it must not delay those
    /// that wait: the kubelet repeats their pulls, and chunkd serves these.
    package var isAwaited = false

    /// containerd cancels a pull that gets no byte for this long (`image_pull_progress_timeout`).
    static let stalledPull = 300
    /// Limit of unpacking one layer.
    static let stalledUnpack = 3600
    /// The kubelet abandons a call after this long.
    static let stalledCreation = 120
    /// Limit of waiting for a creation on a node that is awaited.
    static let awaitedCreation = 5
    /// Time for a new pod's first pull to begin.
    static let emptyPod = 30

    package init() {}

    /// The leases of pulls, imports and the like, which have ids such as `123456789-AbC_`. A pull that was cancelled leaves
    /// its lease for a day.
    package var operations: [Item] {
        leases.filter { lease in
            let number = lease.id.utf8.prefix { (48...57).contains($0) }.count
            return lease.age <= uptime && number > 0 && lease.id.utf8.count == number + 5
                && lease.id.utf8.dropFirst(number).first == UInt8(ascii: "-")
        }
    }

    /// Nil if the node is quiet.
    package var reasonToWait: String? {
        if !operations.isEmpty, !isAwaited {
            let isUnpacking = snapshots.contains {
                $0.id.hasPrefix("extract-") && $0.age <= min(uptime, Self.stalledUnpack)
            }
            if isUnpacking || (operations + downloads).contains(where: { $0.age <= min(uptime, Self.stalledPull) }) {
                return "an image is being pulled"
            }
        }
        // containerd 2.x first makes a lease with the sandbox's id, and its container only after the network.
        let created = containers + leases.filter { $0.id.utf8.count == 64 }
        let limit = min(uptime, isAwaited ? Self.awaitedCreation : Self.stalledCreation)
        if created.contains(where: { $0.age <= limit && !started.contains($0.id) }) {
            return "a container is being created"
        }
        return !isAwaited && emptyPods.contains { $0.age <= Self.emptyPod } ? "a pod is starting" : nil
    }
}
