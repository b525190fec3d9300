/// What `helm test` reads from an agent's metrics.
struct AgentReport: Equatable, Sendable {
    /// Limit of the page that is parsed.
    static let maxBytes: Int = 4 << 20

    /// Whether it is connected to its gate, or needs none.
    let isConnected: Bool
    let members: Int
    /// The outcome of the node's installer or relay.
    let state: InstallerStatus.State
    let reason: String
    let bypassedPulls: Int
    let servedBlobs: Int

    init(metrics: String) {
        let lines: [Substring] = metrics.split(separator: "\n")
        func value(_ name: String) -> Int {
            let line: Substring? = lines.first { $0.hasPrefix(name + " ") }
            return line.flatMap { Double($0.dropFirst(name.count + 1)) }.flatMap { Int(exactly: $0) } ?? 0
        }
        isConnected = value("chunkd_gate_connected") == 1 || value("chunkd_mirror_only") == 1
        members = value(#"chunkd_cluster_members{state="alive"}"#)
        bypassedPulls = value("chunkd_mirror_bypassed_pulls")
        servedBlobs = value(#"chunkd_mirror_requests_total{kind="blob",result="ok"}"#)
        // Earlier outcomes keep their series, with the value 0.
        let outcome: Substring = lines.first { $0.hasPrefix("chunkd_installer_info{") && $0.hasSuffix("} 1") } ?? ""
        state = InstallerStatus.State(rawValue: Self.label("state", in: outcome)) ?? .waiting
        reason = Self.label("reason", in: outcome)
    }

    /// Empty if the line has no such label.
    private static func label(_ name: String, in line: Substring) -> String {
        guard let start = line.firstRange(of: name + "=\"")?.upperBound else { return "" }
        var rest: ArraySlice<UInt8> = Array(line[start...].utf8)[...]
        var bytes: [UInt8] = []
        while let byte = rest.popFirst(), byte != UInt8(ascii: "\""), bytes.count < InstallerStatus.maxLineBytes {
            bytes.append(byte == UInt8(ascii: "\\") ? rest.popFirst() ?? byte : byte)
        }
        return String(printable: bytes)
    }
}
