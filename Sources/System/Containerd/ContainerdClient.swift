internal import Foundation
internal import NIOCore
internal import SwiftProtobuf

/// containerd's API, within one namespace. Calls throw `RPCError`; `unavailable` means that containerd did not answer.
package struct ContainerdClient: Sendable {
    /// For calls that have no method here.
    package private(set) var calls: RPCClient
    private let namespace: String

    package init(socket: String, namespace: String = "k8s.io", timeout: Duration = .seconds(30)) {
        calls = RPCClient(socket: socket, timeout: TimeAmount(timeout))
        calls.metadata["containerd-namespace"] = namespace
        self.namespace = namespace
    }

    private func call<Reply: Message>(
        _ method: String, _ request: some Message = Google_Protobuf_Empty(), as type: Reply.Type
    ) async throws -> Reply {
        try await calls.call("/containerd.services.\(method)", request)
    }

    private func stream<Reply: Message>(
        _ method: String, _ request: some Message = Google_Protobuf_Empty(), as type: Reply.Type
    ) async throws -> [Reply] {
        try await calls.stream("/containerd.services.\(method)", request)
    }

    private func perform(_ method: String, _ request: some Message) async throws {
        _ = try await call(method, request, as: Google_Protobuf_Empty.self)
    }

    /// What is gone already counts as removed, and gives false.
    @discardableResult
    private func remove(_ method: String, _ request: some Message) async throws -> Bool {
        do { try await perform(method, request) } catch let error as RPCError where error.code == .notFound {
            return false
        }
        return true
    }

    // MARK: - The daemon

    /// Such as `v2.1.4` or `1.7.24~ds1`.
    package func version() async throws -> String {
        try await call("version.v1.Version/Version", as: WireName.self).name
    }

    /// In containerd's own PID namespace.
    package func pid() async throws -> Int {
        Int(clamping: try await call("introspection.v1.Introspection/Server", as: WireServer.self).pid)
    }

    package func plugins() async throws -> [WirePlugins.Plugin] {
        try await call("introspection.v1.Introspection/Plugins", as: WirePlugins.self).plugins
    }

    /// Whether containerd has loaded the snapshotter. That of a proxy plugin may still be down.
    package func hasSnapshotter(_ name: String) async throws -> Bool {
        try await plugins().contains { $0.type == "io.containerd.snapshotter.v1" && $0.id == name && !$0.hasInitErr }
    }

    // MARK: - Namespaces

    /// The label of a namespace that names the snapshotter for clients that name none.
    private static let defaultSnapshotterLabel = "containerd.io/defaults/snapshotter"

    /// A namespace begins like an image, with its name and labels.
    private func listNamespaces() async throws -> [WireImages.Image] {
        try await call("namespaces.v1.Namespaces/List", as: WireImages.self).images
    }

    package func namespaces() async throws -> [String] { try await listNamespaces().map(\.name) }

    /// Changes the namespace's default snapshotter, unless it is another than `old`. Nil stands for none. containerd
    /// creates a missing namespace.
    package func replaceDefaultSnapshotter(_ old: String?, with new: String?) async throws {
        let key = Self.defaultSnapshotterLabel
        guard try await listNamespaces().first(where: { $0.name == namespace })?.labels[key] == old else { return }
        var update = WireNamespaceUpdate()
        update.subject.name = namespace
        update.subject.labels[key] = new
        update.updateMask.paths = ["labels.\(key)"]
        try await perform("namespaces.v1.Namespaces/Update", update)
    }

    // MARK: - Images and content

    package func images() async throws -> [WireImages.Image] {
        try await call("images.v1.Images/List", as: WireImages.self).images
    }

    package func removeImage(_ name: String) async throws {
        try await remove("images.v1.Images/Delete", WireDeletion.with { $0.name = name })
    }

    package func blobs() async throws -> [WireBlob] {
        try await stream("content.v1.Content/List", as: WireBlobs.self).flatMap(\.blobs)
    }

    /// Throws `resourceExhausted` if the blob has more than about `limit` bytes.
    package func read(_ digest: String, limit: Int) async throws -> [UInt8] {
        let parts: [WireBlobPart] = try await calls.stream(
            "/containerd.services.content.v1.Content/Read", WireName.with { $0.name = digest }, limit: limit)
        return parts.flatMap(\.data)
    }

    /// Sets one label of a blob, or removes it.
    package func label(_ digest: String, _ key: String, _ value: String?) async throws {
        var update = WireBlobUpdate()
        update.blob.digest = digest
        update.blob.labels[key] = value
        update.updateMask.paths = ["labels.\(key)"]
        try await perform("content.v1.Content/Update", update)
    }

    /// The blobs that are being written, or whose writer has gone.
    package func ingests() async throws -> [WireIngests.Ingest] {
        try await call("content.v1.Content/ListStatuses", as: WireIngests.self).ingests
    }

    // MARK: - Containers

    package func containers() async throws -> [WireContainer] {
        try await stream("containers.v1.Containers/ListStream", as: WireContainerMessage.self).map(\.container)
    }

    package func removeContainer(_ id: String) async throws {
        try await remove("containers.v1.Containers/Delete", WireDeletion.with { $0.name = id })
    }

    package func tasks() async throws -> [WireTasks.Task] {
        try await call("tasks.v1.Tasks/List", as: WireTasks.self).tasks
    }

    // MARK: - Leases

    /// The label with the time at which containerd removes a lease, as in RFC 3339.
    package static let expiryLabel = "containerd.io/gc.expire"

    package func leases() async throws -> [WireLease] {
        try await call("leases.v1.Leases/List", as: WireLeases.self).leases
    }

    /// Creates a lease. What the returned client creates is safe from the garbage collector until the lease ends.
    package func lease(_ id: String, seconds: Int) async throws -> ContainerdClient {
        var lease = WireLease()
        lease.id = id
        lease.labels[Self.expiryLabel] = Date(timeIntervalSinceNow: TimeInterval(seconds)).ISO8601Format()
        try await perform("leases.v1.Leases/Create", lease)
        var leased = self
        leased.calls.metadata["containerd-lease"] = id
        return leased
    }

    /// Takes the snapshots of one snapshotter out of a lease. It keeps the rest.
    package func release(snapshotsOf snapshotter: String, from lease: String, except kept: Set<String> = [])
        async throws
    {
        let held: WireLeaseResources
        do {
            held = try await call(
                "leases.v1.Leases/ListResources", WireName.with { $0.name = lease }, as: WireLeaseResources.self)
        } catch let error as RPCError where error.code == .notFound { return }
        for resource in held.resources where resource.type == "snapshots/\(snapshotter)" && !kept.contains(resource.id)
        {
            let request = WireLeaseResource.with { ($0.lease, $0.resource) = (lease, resource) }
            try await remove("leases.v1.Leases/DeleteResource", request)
        }
    }

    /// With `collecting`, what only this lease held is gone on return.
    package func removeLease(_ id: String, collecting: Bool = false) async throws {
        try await remove("leases.v1.Leases/Delete", WireDeletion.with { ($0.name, $0.sync) = (id, collecting) })
    }

    // MARK: - Snapshots

    /// The garbage collector keeps what has this label.
    package static let rootLabel = "containerd.io/gc.root"

    package func snapshots(of snapshotter: String) async throws -> [WireInfo] {
        let request = WireListRequest.with { $0.snapshotter = snapshotter }
        return try await stream("snapshots.v1.Snapshots/List", request, as: WireListResponse.self).flatMap(\.info)
    }

    package func usage(of name: String, in snapshotter: String) async throws -> WireUsageResponse {
        let request = WireKeyRequest.with { ($0.snapshotter, $0.key) = (snapshotter, name) }
        return try await call("snapshots.v1.Snapshots/Usage", request, as: WireUsageResponse.self)
    }

    /// Creates an active snapshot, or a view.
    package func prepare(
        _ key: String, parent: String, in snapshotter: String, isView: Bool = false
    ) async throws -> [WireMount] {
        let request = WirePrepareRequest.with { ($0.snapshotter, $0.key, $0.parent) = (snapshotter, key, parent) }
        let method = "snapshots.v1.Snapshots/" + (isView ? "View" : "Prepare")
        return try await call(method, request, as: WireMountsResponse.self).mounts
    }

    package func commit(_ key: String, as name: String, in snapshotter: String) async throws {
        let request = WireCommitRequest.with { ($0.snapshotter, $0.name, $0.key) = (snapshotter, name, key) }
        try await perform("snapshots.v1.Snapshots/Commit", request)
    }

    /// Removes the label by which a snapshot is never collected.
    package func unpin(_ name: String, in snapshotter: String) async throws {
        let request = WireUpdateRequest.with {
            ($0.snapshotter, $0.info.name, $0.updateMask.paths) = (snapshotter, name, ["labels.\(Self.rootLabel)"])
        }
        try await remove("snapshots.v1.Snapshots/Update", request)
    }

    /// Only for active snapshots and views. containerd's garbage collector does not unlink what it collects from the
    /// parent, so a committed snapshot may be refused for a child that is long gone. Only the collector removes those.
    /// - Returns: whether containerd had it.
    @discardableResult
    package func removeSnapshot(_ key: String, from snapshotter: String) async throws -> Bool {
        let request = WireKeyRequest.with { ($0.snapshotter, $0.key) = (snapshotter, key) }
        return try await remove("snapshots.v1.Snapshots/Remove", request)
    }
}
