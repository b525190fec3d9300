package import NIOCore
package import Containerd
internal import SwiftProtobuf

/// The snapshots service as containerd calls it.
package struct SnapshotsClient: Sendable {
    private let client: RPCClient

    package init(socket: String, timeout: TimeAmount = .seconds(120)) {
        client = RPCClient(socket: socket, timeout: timeout)
    }

    private func call<Reply: Message>(_ method: String, _ request: some Message) async throws -> Reply {
        try await client.call("/containerd.services.snapshots.v1.Snapshots/\(method)", request)
    }

    package func prepare(_ request: WirePrepareRequest) async throws -> WireMountsResponse {
        try await call("Prepare", request)
    }
    package func view(_ request: WirePrepareRequest) async throws -> WireMountsResponse {
        try await call("View", request)
    }
    package func mounts(_ request: WireKeyRequest) async throws -> WireMountsResponse {
        try await call("Mounts", request)
    }
    package func commit(_ request: WireCommitRequest) async throws {
        let _: Google_Protobuf_Empty = try await call("Commit", request)
    }
    package func remove(_ request: WireKeyRequest) async throws {
        let _: Google_Protobuf_Empty = try await call("Remove", request)
    }
    package func stat(_ request: WireKeyRequest) async throws -> WireInfoMessage { try await call("Stat", request) }
    package func update(_ request: WireUpdateRequest) async throws -> WireInfoMessage {
        try await call("Update", request)
    }
    package func list(_ request: WireListRequest) async throws -> [WireInfo] {
        let pages: [WireListResponse] = try await client.stream(
            "/containerd.services.snapshots.v1.Snapshots/List", request)
        return pages.flatMap(\.info)
    }
    package func usage(_ request: WireKeyRequest) async throws -> WireUsageResponse { try await call("Usage", request) }
    package func cleanup(_ request: WireCleanupRequest) async throws {
        let _: Google_Protobuf_Empty = try await call("Cleanup", request)
    }
}
