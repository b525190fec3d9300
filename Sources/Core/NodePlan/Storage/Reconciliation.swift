/// What one namespace of containerd must let go of, so that it refers only to snapshots that work. containerd never unpacks
/// a layer of which it has a record, and the kubelet never pulls an image that containerd lists.
package struct Reconciliation: Equatable, Sendable {
    package struct Container: Hashable, Sendable {
        package let snapshot: String
        /// False for one of the CRI that has ended, since those are never started again.
        package let mayRun: Bool

        package init(snapshot: String, mayRun: Bool) { (self.snapshot, self.mayRun) = (snapshot, mayRun) }
    }

    /// The snapshots that stay. Labels and leases must let go of all others.
    package let usable: Set<String>
    /// The containers' snapshots that are to be removed.
    package let dropped: [String]

    /// - Parameters:
    ///   - parents: of the snapshots that both containerd and chunksnap have; empty for a first layer.
    ///   - stranded: incomplete layers that only a new pull is sure to complete.
    package init(parents: [String: String], stranded: Set<String>, containers: Set<Container>) {
        func chain(_ name: String) -> [String] {
            Array(sequence(first: name) { parents[$0] }.prefix(parents.count + 1))
        }
        let unwanted: Set<String> = stranded.subtracting(containers.filter(\.mayRun).flatMap { chain($0.snapshot) })
        usable = Set(
            parents.keys.map(chain).filter { $0.last == "" && unwanted.isDisjoint(with: $0) }.compactMap(\.first))
        dropped = Set(containers.map(\.snapshot)).subtracting(usable).sorted()
    }

    /// Whether the record of an image must go. One that the node can adopt or unpack stays: no registry may have it.
    package func needsPull(top: String?, worksOnOverlayfs: Bool) -> Bool {
        top.map { !usable.contains($0) && !worksOnOverlayfs } ?? false
    }
}
