import Concurrency
import FoundationEssentials
import HTTPServing
import NIOHTTP1
import Synchronization

@testable import ChartPrograms
@testable import PKI

/// Kubernetes objects in JSON.
enum Fixture {
    static let taint: String = "startup-taint.cluster-autoscaler.kubernetes.io/chunkd"

    static func node(
        _ name: String, taints: [String] = [taint], uid: String = "uid", ready: String = "True", metadata: String = ""
    ) -> String {
        """
        {"metadata":{\(metadata)"name":"\(name)","uid":"\(uid)"},\
        "spec":{"taints":[\(taints.map { #"{"key":"\#($0)","effect":"NoSchedule"}"# }.joined(separator: ","))]},\
        "status":{"conditions":[{"type":"Ready","status":"\(ready)"}]}}
        """
    }

    static func pod(on node: String, isReady: Bool = false, metadata: String = "", status: String = "") -> String {
        """
        {"metadata":{\(metadata)"name":"agent-\(node)"},"spec":{"nodeName":"\(node)"},"status":{\(status)\
        "podIP":"127.0.0.1","conditions":[{"type":"Ready","status":"\(isReady ? "True" : "False")"}]}}
        """
    }

    static func decode<Value: Decodable>(_ text: String) throws -> Value {
        try JSONDecoder().decode(Value.self, from: Data(text.utf8))
    }
}

/// The objects of `FakeAPIServer` for the chart's programs. Lists have one object per page. A watch ends after its
/// first events. Writes are only recorded.
final class FakeCluster: Sendable {
    struct State {
        /// By path.
        var objects: [String: String] = [:]
        /// The version of an event is its position plus one.
        var events: [(path: String, type: String, object: String)] = []
        /// Watches from before this version have expired.
        var oldestVersion: Int = 0
        var isDown: Bool = false
        /// `METHOD PATH BODY`.
        var writes: [String] = []
        var reads: Int = 0
        /// The paths that are being watched, or were.
        var watched: Set<String> = []
    }

    static let pods: String = "/api/v1/namespaces/chunkd/pods"

    let state: Mutex<State> = Mutex(State())
    private let changes: Signal = Signal()

    var writes: [String] { state.withLock { $0.writes } }

    /// Nil deletes the object. With `expiring`, no watch sees the change.
    func set(_ path: String, _ object: String?, expiring: Bool = false) {
        state.withLock { state in
            state.events.append((path, object == nil ? "DELETED" : "MODIFIED", object ?? state.objects[path] ?? ""))
            state.objects[path] = object
            if expiring { state.oldestVersion = state.events.count }
        }
        changes.wake()
    }

    func respond(to request: ServerRequest) async -> ServerResponse {
        let path = String(request.target.prefix { $0 != "?" })
        func number(_ name: String) -> Int {
            let pair = request.target.split { "?&".contains($0) }.first { $0.hasPrefix(name + "=") }
            return pair.flatMap { Int($0.dropFirst(name.count + 1)) } ?? 0
        }
        let isWatch = request.target.contains("watch=true")
        let version = number("resourceVersion")
        if isWatch { state.withLock { _ = $0.watched.insert(path) } }
        if isWatch { await changes.wait(atMost: .milliseconds(500)) { state.withLock { $0.events.count > version } } }
        return state.withLock { state in
            state.reads += 1
            if state.isDown { return .init(status: .serviceUnavailable, text: "{}") }
            guard request.method == "GET" else {
                state.writes.append("\(request.method) \(path) \(String(decoding: request.body, as: UTF8.self))")
                return .init(status: .ok, text: "{}")
            }
            if isWatch { return .init(status: .ok, text: Self.events(at: path, after: version, state)) }
            if let object = state.objects[path] { return .init(status: .ok, text: object) }
            guard [KubernetesNode.path, Self.pods, KubeletEvent.path].contains(path) else {
                return .init(status: .notFound, text: "{}")
            }
            let all = state.objects.filter { $0.key.hasPrefix(path) }.sorted { $0.key < $1.key }.map(\.value)
            let rest = all.dropFirst(number("continue"))
            let next = rest.count > 1 ? "\(rest.startIndex + 1)" : ""
            let metadata = #"{"resourceVersion":"\#(state.events.count)","continue":"\#(next)"}"#
            return .init(status: .ok, text: #"{"metadata":\#(metadata),"items":[\#(rest.first ?? "")]}"#)
        }
    }

    private static func events(at path: String, after version: Int, _ state: State) -> String {
        guard version >= state.oldestVersion else { return #"{"type":"ERROR","object":{"code":410}}"# + "\n" }
        let lines = state.events.dropFirst(version).filter { $0.path.hasPrefix(path) }
            .map { #"{"type":"\#($0.type)","object":\#($0.object)}"# }
        let bookmark = #"{"type":"BOOKMARK","object":{"metadata":{"resourceVersion":"\#(state.events.count)"}}}"#
        return (lines + [bookmark]).map { $0 + "\n" }.joined()
    }
}
