import ControlTool

enum UIRequestTarget {
    /// Four lines: the method, the target, and the Host and Authorization headers.
    @Sendable static func run(_ bytes: [UInt8]) {
        let lines: [String] = bytes.split(separator: 10, omittingEmptySubsequences: false)
            .map { String(decoding: $0, as: UTF8.self) }
        guard lines.count >= 4 else { return }
        let decision: UIAccess.Decision = UIAccess(token: "secret").decide(
            method: lines[0], target: lines[1], host: lines[2], authorization: lines[3])
        guard case .query = decision else { return }
        require(lines[0] == "GET" && lines[3] == "Bearer secret", "data is served without the token")
        require(["127.0.0.1", "localhost", "["].contains(lines[2].prefix { $0 != ":" }), "another host is served")
    }
}
