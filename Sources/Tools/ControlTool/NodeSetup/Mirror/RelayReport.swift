import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem

/// What the relay knows about the node, for `doctor` and the agent's health.
struct RelayReport: Equatable {
    /// A volume that the chart's containers share.
    static let directory: String = "/run/chunkd-doctor"
    private static let checksFile: String = directory + "/checks.json"

    let port: Int
    let hostsDirectory: String?
    /// Whether any user may listen on the port.
    var isPortOpenToAll: Bool = false
    var agentResponds: Bool = false
    var wasUsed: Bool = false
    /// Why the hosts directory is not up to date.
    var failure: String?
    /// The files that are left without the mirror, with the reasons.
    var skipped: [String] = []

    var checks: [DoctorCheck] {
        var checks: [DoctorCheck] = [portCheck, useCheck]
        if !agentResponds {
            checks.append(
                DoctorCheck(
                    name: "relay", status: .fail, found: "the agent does not respond, so pulls bypass it",
                    advice: "see kubectl logs POD -c agent"))
        }
        if let failure {
            checks.append(
                DoctorCheck(
                    name: "hosts", status: .fail, found: failure,
                    advice: "set the chart's mirror.hostsDir: see docs/install/mirror-only.md"))
        }
        return checks + skipped.map { DoctorCheck(name: "hosts", status: .warn, found: "not mirrored: \($0)") }
    }

    private var portCheck: DoctorCheck {
        isPortOpenToAll
            ? DoctorCheck(
                name: "mirror port", status: .fail,
                found: "any user could take port \(port) and collect passwords, so no hosts file is written",
                advice: "on the node, set the sysctl net.ipv4.ip_unprivileged_port_start above the chart's mirror.port")
            : DoctorCheck(name: "mirror port", status: .ok, found: "listening on port \(port) requires privileges")
    }

    private var useCheck: DoctorCheck {
        if wasUsed { return DoctorCheck(name: "mirror", status: .ok, found: "pulls reach it") }
        let remedy: String =
            hostsDirectory.map {
                "set config_path = \"\($0)\" in the registry section of containerd's CRI plugin and restart containerd, "
                    + "or set the chart's mirror.hostsDir to its config_path"
            } ?? "make http://127.0.0.1:\(port) a mirror in the node's settings"
        return DoctorCheck(
            name: "mirror", status: .warn, found: "no pull has reached it since this pod started",
            advice: "if the node has pulled a new image since, \(remedy): see docs/install/mirror-only.md")
    }

    /// In the installer's format: docs/internals/formats/node.md, "The pod".
    var outcome: String {
        if isPortOpenToAll { return "incomplete\nany user could take the mirror's port\nsee chunkctl doctor\n" }
        return failure == nil ? "done\n" : "incomplete\nthe hosts directory cannot be updated\nsee chunkctl doctor\n"
    }

    func write() throws {
        try Directory.replaceFile(Self.checksFile, Array(try JSONEncoder().encode(checks)), mode: 0o644)
        try Directory.replaceFile(Self.directory + "/outcome", Array(outcome.utf8), mode: 0o644)
    }

    /// The checks that the relay has written; none outside the chart's pod.
    static func read() -> [DoctorCheck] {
        guard Directory.exists(directory) else { return [] }
        do {
            let bytes: [UInt8] = try File(path: checksFile, flags: O_RDONLY).contents(limit: 1 << 20)
            return try JSONDecoder().decode([DoctorCheck].self, from: Data(bytes))
        } catch {
            return [
                DoctorCheck(name: "relay", status: .fail, found: "\(error)", advice: "see kubectl logs POD -c relay")
            ]
        }
    }
}
