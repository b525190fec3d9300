import ControlAPI
import FoundationEssentials
import Glibc
import LinuxSystem
import NodePlan

/// What the relay knows about the node, for `doctor` and the agent's health.
struct RelayReport: Equatable {
    /// A volume that the chart's containers share.
    static let directory: String = "/run/chunkd-doctor"
    private static let checksFile: String = directory + "/checks.json"
    /// The text of a `MissingStep`, from the container `later-hosts`. It is empty or absent if none is known.
    static let stepFile: String = "/run/chunkd-containerd/missing-step"
    /// The text of `DestinationSwitches`, from the same container.
    static let switchesFile: String = "/run/chunkd-containerd/switches"

    let port: Int
    let hostsDirectory: String?
    /// Whether any user may listen on the port.
    var isPortOpenToAll: Bool = false
    /// Whether the operator has accepted that.
    var acceptsOpenPort: Bool = false
    /// What containerd's configuration files lack.
    var missingStep: MissingStep?
    var agentResponds: Bool = false
    var wasUsed: Bool = false
    /// Why the hosts directory is not up to date.
    var failure: String?
    /// The files that are left without the mirror, with the reasons.
    var skipped: [String] = []

    var checks: [DoctorCheck] {
        // Without a hosts file no pull can arrive, and containerd's settings are not the cause.
        var checks: [DoctorCheck] = refusesPort && !wasUsed && missingStep == nil ? [portCheck] : [portCheck, useCheck]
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

    /// Whether the mirror must stay out of the hosts files.
    var refusesPort: Bool { isPortOpenToAll && !acceptsOpenPort }

    private static let portRemedy: String =
        "run sysctl -w net.ipv4.ip_unprivileged_port_start=1024 on the node, or set the chart's mirror.acceptOpenPort=true"

    /// A pull outweighs the files, since containerd may have been started with others.
    private var pendingStep: MissingStep? { wasUsed ? nil : missingStep }

    private var portCheck: DoctorCheck {
        if refusesPort {
            return DoctorCheck(
                name: "mirror port", status: .fail,
                found: "any user could take port \(port) and collect passwords, so no hosts file is written",
                advice: Self.portRemedy)
        }
        let found: String =
            isPortOpenToAll
            ? "any user may listen on port \(port), which mirror.acceptOpenPort accepts"
            : "listening on port \(port) requires privileges"
        return DoctorCheck(name: "mirror port", status: .ok, found: found)
    }

    private var useCheck: DoctorCheck {
        if wasUsed { return DoctorCheck(name: "mirror", status: .ok, found: "pulls reach it") }
        if let step = pendingStep {
            return DoctorCheck(
                name: "mirror", status: .fail, found: "pulls bypass it: \(step.problem)", advice: step.remedy)
        }
        let remedy: String =
            hostsDirectory.map {
                "set config_path = \"\($0)\", and no other directory, in the registry section of containerd's CRI "
                    + "plugin and restart containerd, or set the chart's mirror.hostsDir to its config_path"
            } ?? "make http://127.0.0.1:\(port) a mirror in the node's settings"
        return DoctorCheck(
            name: "mirror", status: .warn, found: "no pull has reached it since this pod started",
            advice: "if the node has pulled a new image since, \(remedy): see docs/install/mirror-only.md")
    }

    /// In the installer's format: docs/internals/formats/node.md, "The pod". The reason has the remedy, since only the
    /// reason leaves the node.
    var outcome: String {
        if refusesPort { return "incomplete\nany user could take the mirror's port: \(Self.portRemedy)\n" }
        if let step = pendingStep { return "incomplete\n\(step.problem): \(step.remedy)\n" }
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
