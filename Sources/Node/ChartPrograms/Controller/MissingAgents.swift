import ChunkCore
import Glibc
import PKI

/// The nodes whose pod has not got past the installer. They are no members, so only the controller can report them.
/// A value: time is an argument.
package struct MissingAgents: Sendable {
    /// On the controller: a line for each node, with its name, a space and the reason.
    static let page: String = "/missing"
    /// What this agent requests. Its pod's UID admits it, since the pods of other namespaces cannot read that.
    package static let path: String = "\(page)?\(getenv("POD_UID").map { String(cString: $0) } ?? "")"
    static let maxNodes: Int = 256
    private static let maxLineBytes: Int = 320
    package static let maxResponseBytes: Int = maxNodes * (maxLineBytes + 1)
    /// A cluster that grows always has some younger pods.
    private static let startSeconds: Double = 300

    /// By pod.
    private var pending: [String: (node: String, reason: String, created: Double)] = [:]

    mutating func note(_ pod: Pod) {
        forget(pod.metadata.name)
        guard pod.status?.phase == "Pending", pod.metadata.deletionTimestamp == nil, let node = pod.node else { return }
        // The answer is not encrypted, and the installer's other errors can name images.
        let reason = pod.refusal ?? "its pod \(pod.progress)"
        pending[pod.metadata.name] = (IssuedNames.node(node).text, reason, pod.metadata.created ?? 0)
    }

    mutating func forget(_ name: String) { pending[name] = nil }

    mutating func keep(only names: Set<String>) { pending = pending.filter { names.contains($0.key) } }

    func overdueCount(unixSeconds now: Double) -> Int {
        pending.values.count { now - $0.created >= Self.startSeconds }
    }

    /// The oldest first.
    func text(without isAbsent: (String) -> Bool) -> String {
        pending.values.filter { !isAbsent($0.node) }.sorted { ($0.created, $0.node) < ($1.created, $1.node) }
            .prefix(Self.maxNodes)
            .map { String(printable: "\($0.node) \($0.reason)".utf8.prefix(Self.maxLineBytes)) + "\n" }.joined()
    }

    /// The reasons in a response, by node.
    package static func reasons(in text: String) -> [String: String] {
        var found: [String: String] = [:]
        for line in text.utf8.split(separator: UInt8(ascii: "\n")).prefix(maxNodes) {
            let parts = String(printable: line.prefix(maxLineBytes)).split(separator: " ", maxSplits: 1)
            if parts.count == 2 { found[String(parts[0])] = String(parts[1]) }
        }
        return found
    }
}
