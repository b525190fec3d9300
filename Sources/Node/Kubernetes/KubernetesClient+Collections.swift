import HTTPTransfer
import Synchronization

/// Lists and watches: kubernetes.io, "Kubernetes API Concepts".
extension KubernetesClient {
    private struct Page<Item: Decodable>: Decodable {
        let metadata: VersionMetadata
        let items: [Item]?
    }

    /// A Node has 10 to 50 KiB.
    private static let pageItems: Int = 100
    private static let maxPageBytes: Int = 32 << 20
    /// Ten times the 5,000 nodes that Kubernetes supports.
    private static let maxPages: Int = 500
    /// The server ends a watch after this time, which bounds how long a dead connection goes unnoticed.
    private static let watchSeconds: Int = 45

    /// Passes the objects at `path` to `visit`, and returns the version from which to watch them.
    @discardableResult
    package func list<Item: Decodable>(
        _ type: Item.Type, at path: String, selector: String = "", visit: (Item) -> Void
    ) async throws(KubernetesError) -> String {
        var next = ""
        for _ in 0..<Self.maxPages {
            let query = "limit=\(Self.pageItems)&labelSelector=\(Self.escaped(selector))&continue=\(Self.escaped(next))"
            var request = Request(.get, path + "?" + query)
            (request.maxResponseBytes, request.timeout, request.priority) = (Self.maxPageBytes, .seconds(60), .bulk)
            let page = try await fetch(Page<Item>.self, request)
            for item in page.items ?? [] { visit(item) }
            next = page.metadata.continue ?? ""
            if next.isEmpty { return page.metadata.resourceVersion ?? "" }
        }
        throw KubernetesError("\(path) has more than \(Self.maxPages) pages")
    }

    /// The version from which to watch only future changes. The server reads one object, however many there are.
    package func currentVersion(at path: String) async throws(KubernetesError) -> String {
        struct Ignored: Decodable {}
        return try await fetch(Page<Ignored>.self, Request(.get, path + "?limit=1")).metadata.resourceVersion ?? ""
    }

    /// Passes the changes after `version` to `visit`, for under a minute. `visit` must not block. Advances `version`
    /// even if it throws. After the status 410, list the objects again.
    package func watch<Item: Decodable & Sendable>(
        _ type: Item.Type, at path: String, selector: String = "", fields: String = "", after version: inout String,
        visit: @escaping @Sendable (WatchEvent<Item>) -> Void
    ) async throws(KubernetesError) {
        let query =
            "watch=true&allowWatchBookmarks=true&timeoutSeconds=\(Self.watchSeconds)"
            + "&labelSelector=\(Self.escaped(selector))&resourceVersion=\(Self.escaped(version))"
            + (fields.isEmpty ? "" : "&fieldSelector=\(Self.escaped(fields))")
        var request = Request(.get, path + "?" + query)
        (request.timeout, request.priority) = (.seconds(Self.watchSeconds + 5), .bulk)
        let decoder = Mutex(WatchDecoder<Item>(version: version))
        defer { version = decoder.withLock { $0.version } }
        let sink = TransferSink(
            head: { head in
                guard head.status == 200 else { return .collect(limit: 64 << 10, truncating: true) }
                visit(.opened)
                return .deliver(limit: 1 << 40)
            },
            body: { buffer in
                let bytes = Array(buffer)
                let (events, hasFailed) = decoder.withLock { ($0.decode(bytes), $0.failure != nil) }
                for event in events { visit(event) }
                return hasFailed ? .stop : .continue
            })
        _ = try await perform(request, sink: sink)
        if let failure = decoder.withLock({ $0.failure }) { throw failure }
    }
}
