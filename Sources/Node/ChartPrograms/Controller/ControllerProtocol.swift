/// What the controller and the agents ask each other, over plain HTTP on their metrics ports.
package enum ControllerProtocol {
    /// On an agent: 200 once the node has started, or else 503 with the reason. The controller's query is the pod's UID.
    package static let startupPath: String = "/startupz"
    /// Begins the text of such a 503.
    package static let notReady: String = "not ready: "
    /// Follows that if waiting is of no use.
    package static let refused: String = "refused: "
    /// On the controller: which of the comma-separated members in the query are no longer in the cluster.
    package static let absentPath: String = "/absent"
    /// Names per request: 32 × 64 bytes = 2 KiB.
    package static let maxNames: Int = 32
    package static let maxResponseBytes: Int = 4 << 10

    /// The names in a query or a response.
    package static func names(in text: some StringProtocol) -> [String] {
        text.split { $0 == "," || $0 == "\n" }.prefix(maxNames).map { String($0) }
    }

    /// An agent's response. Its text goes into an event, so it is bounded and reduced to printable ASCII.
    static func answer(status: Int, body: [UInt8]) -> StartupTaints.Answer {
        let text = String(decoding: body.prefix(512).filter { (32...126).contains($0) }, as: UTF8.self)
        if status == 200, text == "ok" { return .started }
        if status == 503, text.hasPrefix(notReady + refused) {
            return .refused(String(text.trimmingPrefix(notReady + refused)))
        }
        return status == 503 ? .waiting(text) : .unavailable("status \(status)")
    }
}
