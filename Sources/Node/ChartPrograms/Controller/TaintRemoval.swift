import FoundationEssentials

/// The removal of a node's startup taints, and its reason.
struct TaintRemoval: Equatable, Sendable {
    /// The raw values are metric labels.
    enum Reason: String, CaseIterable, Sendable {
        case ready
        case podReady = "pod_ready"
        case notScheduled = "not_scheduled"
        case timedOut = "timed_out"
        case refused

        /// Whether the node's pods start without the chunkd that it should have had.
        var isFailure: Bool { self == .timedOut || self == .refused }

        /// docs/reference/status.md lists these.
        var eventReason: String {
            switch self {
            case .ready: "ChunkdReady"
            case .podReady: "ChunkdPodReady"
            case .notScheduled: "ChunkdNotScheduled"
            case .timedOut: "ChunkdTimedOut"
            case .refused: "ChunkdRefused"
            }
        }
    }

    struct Taint: Equatable, Sendable {
        /// Its position in `spec.taints`.
        let index: Int
        let key: String
    }

    let node: String
    let uid: String
    /// In ascending order.
    let taints: [Taint]
    let reason: Reason
    let waited: Duration
    let explanation: String

    var message: String {
        let keys = Set(taints.map(\.key)).sorted().joined(separator: ", ")
        return "Removed the taint \(keys) after \(waited.components.seconds) s: \(explanation)"
    }

    /// A JSON patch (RFC 6902). The API server applies it atomically, and rejects it if a position holds another taint
    /// by then. Unlike a resource version, that does not conflict with the many other updates of a new node.
    func patch() throws -> [UInt8] {
        var operations = [["op": "test", "path": "/metadata/uid", "value": uid]]
        for taint in taints.reversed() {
            operations.append(["op": "test", "path": "/spec/taints/\(taint.index)/key", "value": taint.key])
            operations.append(["op": "remove", "path": "/spec/taints/\(taint.index)"])
        }
        // The API server compares the values of `test` as they are written, and writes a slash unescaped.
        let encoder = JSONEncoder()
        encoder.outputFormatting = .withoutEscapingSlashes
        return Array(try encoder.encode(operations))
    }

    /// An Event for the namespace `default`, which holds those of nodes. `time` is in RFC 3339.
    func event(at time: String) throws -> [UInt8] {
        struct Event: Encodable {
            let metadata: [String: String]
            let involvedObject: [String: String]
            let source = ["component": "chunkd-controller"]
            let count = 1
            let type: String
            let reason: String
            let message: String
            let firstTimestamp: String
            let lastTimestamp: String
        }
        let event = Event(
            metadata: ["generateName": "chunkd-"],
            involvedObject: ["apiVersion": "v1", "kind": "Node", "name": node, "uid": uid],
            type: reason.isFailure ? "Warning" : "Normal", reason: reason.eventReason, message: message,
            firstTimestamp: time, lastTimestamp: time)
        return Array(try JSONEncoder().encode(event))
    }
}
