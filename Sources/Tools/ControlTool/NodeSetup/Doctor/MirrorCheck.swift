import CLinux
import ControlAPI
import Glibc
import LinuxSystem
import MirrorPort
import NodePlan
import RegistryClient
import Settings

/// Checks that containerd sends pulls to the mirror, and that it is chunkd that listens there.
enum MirrorCheck {
    /// Reads the hosts files that containerd would read. Nil when the mirror or the CRI is off. It only warns, since pulls
    /// work without the mirror.
    static func run(_ containerd: ContainerdConfiguration, _ settings: AgentSettings) -> DoctorCheck? {
        guard settings.mirror.enabled, containerd.hasCRI else { return nil }
        if let step: MissingStep = missingStep(containerd, toRead: "/etc/containerd/certs.d") {
            return check(.warn, "\(step.problem), so it reads no hosts.toml and bypasses the mirror", step.remedy)
        }
        let directories: [String] = containerd.hostsLookup.directories
        guard let first: String = directories.first else { return nil }
        if MirrorBypass(directory: first).isOn {
            return check(
                .warn, "containerd bypasses the mirror, because chunkd does not respond on \(settings.mirror.listen)",
                "this ends when it does; `journalctl -u chunkwatch` on the node shows the reason")
        }
        var bypassed: [String] = []
        for registry in MirrorOptions.directories(settings) {
            do throws(SystemError) {
                if try !usesMirror(registry, in: directories, at: settings.mirror.listen) { bypassed.append(registry) }
            } catch { return check(.warn, "not checked: \(error)", "run chunkctl doctor as root") }
        }
        let path: String = directories.joined(separator: ":")
        guard !bypassed.isEmpty else { return check(.ok, "containerd finds it in \(path)") }
        return check(
            .warn,
            "containerd bypasses the mirror for \(bypassed.joined(separator: ", ")): "
                + "no valid hosts.toml in its config_path, \(path), names \(settings.mirror.listen)",
            "run chunkctl mirror install --certs-dir \(first)")
    }

    /// A failure for each port that receives credentials, and on which another user than the agent's listens.
    static func foreignListeners(_ settings: AgentSettings) -> [DoctorCheck] {
        var agent = stat()
        guard stat(settings.stateDirectory + "/agent", &agent) == 0 else { return [] }
        func check(_ name: String, _ setting: String, _ address: String) -> DoctorCheck? {
            guard let owner = TCPAddress(address).flatMap({ PortOwner(of: $0) }), owner.uid != agent.st_uid else {
                return nil
            }
            return DoctorCheck(
                name: name, status: .fail, found: "\(owner.program()) listens on \(address)",
                advice: "stop it, or change \(setting); it may have received the credentials of pulls")
        }
        let mirror = settings.mirror.enabled ? check("mirror port", "mirror.listen", "\(settings.mirror.listen)") : nil
        let services = ServicePort.all(settings).map { port in
            port.addresses.compactMap { check("service port", port.setting, $0) }.first
        }
        return ([mirror] + services).compactMap { $0 }
    }

    /// Says on standard error whether this host's containerd reads `directory`, and which file shows that.
    /// - Parameter isQuiet: whether to say nothing if it does.
    static func reportUse(of directory: String, isQuiet: Bool) {
        guard let containerd: ContainerdConfiguration = try? ContainerdCheck.configuration(), containerd.hasCRI,
            !isQuiet || advice(containerd, toRead: directory) != nil
        else { return }
        Console.note("chunkctl: " + use(of: directory, by: containerd))
    }

    static func use(of directory: String, by containerd: ContainerdConfiguration) -> String {
        let place: String = "\(directory), according to \(containerd.origin)"
        return advice(containerd, toRead: directory).map { "containerd does not read \(place): \($0)" }
            ?? "containerd reads \(place)"
    }

    /// Nil if containerd reads the directory, or has no CRI.
    static func advice(_ containerd: ContainerdConfiguration, toRead directory: String) -> String? {
        guard containerd.hasCRI else { return nil }
        if let step = missingStep(containerd, toRead: directory) { return "\(step.problem); \(step.remedy)" }
        let root = NodeRoot("/")
        let read: [String] = containerd.hostsLookup.directories
        if read.contains(where: { (try? root.resolve($0) == root.resolve(directory)) == true }) { return nil }
        return read.first.map { "use --certs-dir \($0), its config_path" }
    }

    private static func missingStep(_ containerd: ContainerdConfiguration, toRead directory: String) -> MissingStep? {
        containerd.hostsLookup.missingStep(toRead: directory, at: "[plugins.\"\(containerd.imagesPlugin)\".registry]")
    }

    /// containerd uses only the first directory that exists for a registry.
    private static func usesMirror(
        _ registry: String, in directories: [String], at mirror: AgentSettings.ListenAddress
    ) throws(SystemError) -> Bool {
        let root: NodeRoot = NodeRoot("/")
        let names: [String] = RegistryHosts.directoryNames(for: registry)
        for path in directories.flatMap({ directory in names.map { directory + "/" + $0 } }) {
            guard try root.names(path) != nil else { continue }
            let file: String = path + "/" + RegistryHosts.fileName
            guard let bytes: [UInt8] = try root.contents(file, limit: RegistryHosts.maxBytes),
                let hosts: RegistryHosts = try? RegistryHosts(toml: bytes)
            else { return false }
            return hosts.mirrors.contains {
                $0.can("pull") && ($0.isLoopback(port: mirror.port) || $0.address == "http://\(mirror)")
            }
        }
        return false
    }

    private static func check(_ status: DoctorCheck.Status, _ found: String, _ advice: String = "") -> DoctorCheck {
        DoctorCheck(name: "mirror", status: status, found: found, advice: advice)
    }
}
