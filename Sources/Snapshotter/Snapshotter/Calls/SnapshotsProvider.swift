internal import Containerd
internal import Logging
internal import NIOCore
internal import SwiftProtobuf

/// containerd's `Snapshots` service. It decodes requests and encodes answers; `SnapshotService` does the work.
struct SnapshotsProvider: Sendable {
    static let path = "/containerd.services.snapshots.v1.Snapshots/"
    private let service: SnapshotService
    private let lists = ListEncoder()

    init(service: SnapshotService) { self.service = service }

    /// The messages of the answer to a call. Every error gets the code that containerd's client turns into its own
    /// (errdefs).
    @Sendable func answer(_ path: String, _ request: ByteBuffer) async -> Result<ByteBuffer, RPCError> {
        do {
            var answer = ByteBuffer()
            try await carryOut(path, request) { CallMessages.write(serialized: $0, to: &answer) }
            return .success(answer)
        } catch let error as RPCError { return .failure(error) } catch {
            let known = error as? SnapshotError ?? SnapshotError(.unavailable, "\(error)")
            if known == .cancelled { return .failure(RPCError(known.status, known.message)) }
            if known.code == .unavailable {
                service.logger.error("a call of the snapshots service failed", metadata: ["error": "\(error)"])
            }
            // `exists` is also how containerd is told that it need not unpack a layer.
            if known.code != .exists { service.counters.count { $0.errors[known.code.rawValue, default: 0] += 1 } }
            return .failure(RPCError(known.status, known.message))
        }
    }

    private func carryOut(_ path: String, _ request: ByteBuffer, _ send: ([UInt8]) -> Void) async throws {
        func reply(_ message: some Message) throws { send(try message.serializedBytes()) }
        func read<Item: Message>(_ type: Item.Type) throws -> Item { try CallMessages.readOne(request, as: type) }
        switch path {
        case Self.path + "Prepare":
            let request = try read(WirePrepareRequest.self)
            try reply(
                mounts(try await service.prepare(request.key, parent: request.parent, labels: request.labels)))
        case Self.path + "View":
            let request = try read(WirePrepareRequest.self)
            try reply(mounts(try await service.view(request.key, parent: request.parent, labels: request.labels)))
        case Self.path + "Mounts":
            try reply(mounts(try await service.mounts(read(WireKeyRequest.self).key)))
        case Self.path + "Commit":
            let request = try read(WireCommitRequest.self)
            try await service.commit(request.key, as: request.name, parent: request.parent, labels: request.labels)
            try reply(Google_Protobuf_Empty())
        case Self.path + "Remove":
            try await service.remove(read(WireKeyRequest.self).key)
            try reply(Google_Protobuf_Empty())
        case Self.path + "Stat":
            let request = try read(WireKeyRequest.self)
            var caller: ContainerdCaller? = Caller.containerd
            caller?.snapshotter = request.snapshotter
            try reply(message(try await Caller.$containerd.withValue(caller) { try await service.stat(request.key) }))
        case Self.path + "Update":
            let request = try read(WireUpdateRequest.self)
            try reply(
                message(
                    try await service.update(
                        request.info.name, labels: request.info.labels, mask: request.updateMask.paths)))
        case Self.path + "List":
            let filters: [String] = try read(WireListRequest.self).filters
            var listed: ListEncoder.Entries = [:]
            try await service.list(filters) { send(try lists.response($0, &listed, info: Self.info)) }
            if filters.isEmpty { lists.keep(listed) }
        case Self.path + "Usage":
            let usage = try await service.usage(read(WireKeyRequest.self).key)
            try reply(
                WireUsageResponse.with {
                    $0.size = Int64(clamping: usage.bytes)
                    $0.inodes = Int64(clamping: usage.inodes)
                })
        case Self.path + "Cleanup":
            try await service.cleanup()
            try reply(Google_Protobuf_Empty())
        case InventoryEntry.method:
            let checksData: Bool = try read(WireListRequest.self).filters.contains(InventoryEntry.dataFilter)
            for entry in try await LedgerAudit(service).inventory(checksData: checksData) {
                try reply(WireInfoMessage.with { $0.info = entry.info })
            }
        default: throw RPCError(.unimplemented, "no method \(path)")
        }
    }

    // MARK: - Translation

    private func mounts(_ mounts: [SnapshotMount]) -> WireMountsResponse {
        .with {
            $0.mounts = mounts.map { mount in
                .with {
                    $0.type = mount.type
                    $0.source = mount.source
                    $0.options = mount.options
                }
            }
        }
    }

    private func message(_ record: SnapshotRecord) -> WireInfoMessage { .with { $0.info = Self.info(record) } }

    private static func info(_ record: SnapshotRecord) -> WireInfo {
        .with {
            $0.name = record.name
            $0.parent = record.parent ?? ""
            $0.kind =
                switch record.kind {
                case .view: .view
                case .active: .active
                case .committed: .committed
                }
            $0.createdAt = timestamp(record.created)
            $0.updatedAt = timestamp(record.updated)
            $0.labels = record.labels
        }
    }

    private static func timestamp(_ nanoseconds: Int64) -> Google_Protobuf_Timestamp {
        let (seconds, rest) = nanoseconds.quotientAndRemainder(dividingBy: 1_000_000_000)
        return Google_Protobuf_Timestamp(seconds: seconds, nanos: Int32(rest))
    }
}

extension SnapshotError {
    fileprivate var status: RPCError.Code {
        switch code {
        case .invalid: .invalidArgument
        case .notFound: .notFound
        case .exists: .alreadyExists
        case .precondition: .failedPrecondition
        case .unavailable: .unavailable
        }
    }
}
