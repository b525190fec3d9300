internal import Containerd
internal import SwiftProtobuf
internal import Synchronization

/// Encodes the responses of `List`. containerd lists all snapshots after each removal, so the bytes of each are kept
/// until the next complete listing. Thread-safe.
final class ListEncoder: Sendable {
    typealias Entries = [UInt64: (record: SnapshotRecord, bytes: [UInt8])]

    private let known: Mutex<Entries> = Mutex([:])

    /// The response with these snapshots, which it adds to `listed`. Concatenated responses are one with all their items.
    func response(
        _ records: [SnapshotRecord], _ listed: inout Entries, info: (SnapshotRecord) -> WireInfo
    ) throws -> [UInt8] {
        let known: Entries = known.withLock { $0 }
        var response: [UInt8] = []
        for record in records {
            let bytes: [UInt8] =
                if let entry = known[record.id], entry.record == record { entry.bytes } else {
                    try WireListResponse.with { $0.info = [info(record)] }.serializedBytes()
                }
            listed[record.id] = (record, bytes)
            response += bytes
        }
        return response
    }

    func keep(_ listed: Entries) { known.withLock { $0 = listed } }
}
