/// The committed snapshots that were read before. containerd lists them all after each removal, and asks for each of them
/// every ten seconds. A value.
struct CommittedSnapshots {
    private var records: [UInt64: SnapshotRecord] = [:]
    private var ids: [String: UInt64] = [:]

    subscript(id: UInt64) -> SnapshotRecord? { records[id] }
    subscript(name: String) -> SnapshotRecord? { ids[name].flatMap { records[$0] } }

    mutating func note(_ record: SnapshotRecord) {
        guard record.kind == .committed else { return }
        (records[record.id], ids[record.name]) = (record, record.id)
    }

    mutating func forget(_ name: String) {
        if let id: UInt64 = ids.removeValue(forKey: name) { records[id] = nil }
    }
}
