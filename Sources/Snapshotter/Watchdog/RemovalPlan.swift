/// What must go from containerd, so that the kubelet pulls incomplete images again. Pure.
struct RemovalPlan: Equatable {
    struct Container {
        let snapshot: String
        /// False only for one that can never run again.
        let mayRun: Bool
    }

    /// The names of images.
    var images: [String]
    /// The snapshots of stopped containers. The kubelet keeps those for their logs, and containerd does not download a
    /// layer of which it has a snapshot.
    var snapshots: [String]

    var isEmpty: Bool { images.isEmpty && snapshots.isEmpty }
}

extension RemovalPlan {
    /// An image in use stays. Its snapshots would, so the kubelet would only pull it again and again.
    /// - Parameters:
    ///   - tops: the top snapshot of each image.
    ///   - parents: the parent of each snapshot.
    ///   - incomplete: the snapshots on which no container can be created.
    init(tops: [String: String], containers: [Container], parents: [String: String], incomplete: Set<String>) {
        var used: Set<String> = []
        for container in containers where container.mayRun {
            var name = parents[container.snapshot]
            while let current = name, used.insert(current).inserted { name = parents[current] }
        }
        let unwanted = incomplete.subtracting(used)
        images = tops.filter { unwanted.contains($0.value) }.keys.sorted()
        snapshots = containers.filter { !$0.mayRun && parents[$0.snapshot].map(unwanted.contains) == true }
            .map(\.snapshot)
    }
}
