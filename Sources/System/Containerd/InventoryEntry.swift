internal import SwiftProtobuf

/// What chunksnap tells the installer about a snapshot: docs/internals/formats/containerd.md, "The inventory".
package struct InventoryEntry: Equatable, Sendable {
    package enum State: String, Sendable {
        case writable, readOnly
        /// A layer of which the node lacks data.
        case incomplete
        /// A directory or layer whose row is lost. It has no name.
        case unlisted
    }

    package static let method: String = "/chunkd.v1.Snapshots/Inventory"
    /// The filter that has chunksnap look for incomplete layers.
    package static let dataFilter: String = "data"

    package let id: UInt64
    /// `NAMESPACE/NUMBER/KEY`, or the chain ID of a layer that chunkd provides.
    package let name: String
    package let state: State

    package init(id: UInt64, name: String, state: State) { (self.id, self.name, self.state) = (id, name, state) }

    package init?(_ info: WireInfo) {
        guard let id: UInt64 = info.labels["id"].flatMap({ UInt64($0) }),
            let state: State = info.labels["state"].flatMap(State.init)
        else { return nil }
        self.init(id: id, name: info.name, state: state)
    }

    package var info: WireInfo { .with { ($0.name, $0.labels) = (name, ["id": "\(id)", "state": state.rawValue]) } }

    /// The name that containerd's clients use, if the snapshot belongs to this namespace alone.
    package func key(in namespace: String) -> String? {
        let parts: [Substring] = name.split(separator: "/", maxSplits: 2)
        return parts.count == 3 && parts[0] == namespace ? String(parts[2]) : nil
    }
}
