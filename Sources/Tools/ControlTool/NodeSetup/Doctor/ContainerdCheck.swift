import ControlAPI
import Glibc
import LinuxSystem
import NodePlan
import Settings

/// The check of containerd in `chunkctl doctor`: whether it knows chunkd's snapshotter, and whether containers start
/// again after a reboot.
package enum ContainerdCheck {
    private static let derived = Paths.applied + "/config.toml"

    /// The checks of the snapshotter and the mirror, as far as they are in use. Empty when there is no containerd.
    static func run(_ settings: AgentSettings) -> [DoctorCheck] {
        do {
            guard let containerd: ContainerdConfiguration = try configuration() else { return [] }
            // Docker does not use the CRI, and has a check of its own.
            if Directory.exists(DockerPlan.recordFile), !containerd.usesChunkd { return [] }
            let snapshotter: DoctorCheck? = judge(
                containerd, socket: settings.snapshotter.enabled ? settings.snapshotter.socket : nil,
                startsWithNode: snapshotterStartsWithNode)
            let checks: [DoctorCheck] = [snapshotter, MirrorCheck.run(containerd, settings)].compactMap { $0 }
                .map { naming(containerd, in: $0) }
            guard snapshotter?.status ?? .ok != .ok, Directory.exists(Paths.unit(Units.settler)) else { return checks }
            // The installer refuses a configuration to which chunkd was added by hand.
            let advice: String = "the chart configures it: see the check `installer`"
            return checks.map {
                $0.status == .ok ? $0 : DoctorCheck(name: $0.name, status: $0.status, found: $0.found, advice: advice)
            }
        } catch {
            return [check(.warn, "its configuration cannot be read", "run chunkctl doctor as root")]
        }
    }

    /// Nil when there is no containerd.
    static func configuration() throws -> ContainerdConfiguration? {
        // k3s has its containerd elsewhere.
        guard Program.find("containerd") != nil || Directory.exists(derived) else { return nil }
        let version: [UInt8] =
            (try? SupportCapture.program("containerd", ["--version"], limit: 256, seconds: 5).bytes) ?? []
        var configuration = ContainerdConfiguration(
            dump: String(decoding: try dump(), as: UTF8.self), version: String(decoding: version, as: UTF8.self))
        if Directory.exists(derived) {
            configuration.origin = derived
        } else if !Directory.exists(ContainerdFiles.mainPath) {
            configuration.origin = "containerd's defaults, since \(ContainerdFiles.mainPath) does not exist"
        }
        return configuration
    }

    /// Says which file the check has read, since containerd may have been started with another.
    static func naming(_ containerd: ContainerdConfiguration, in check: DoctorCheck) -> DoctorCheck {
        DoctorCheck(
            name: check.name, status: check.status, found: "\(check.found) (according to \(containerd.origin))",
            advice: check.advice)
    }

    /// The configuration that the chart starts containerd with, if it does; otherwise the node's own.
    private static func dump() throws -> [UInt8] {
        let limit: Int = 1 << 20
        if Directory.exists(derived) { return try File(path: derived, flags: O_RDONLY).contents(limit: limit) }
        return try SupportCapture.program("containerd", ["config", "dump"], limit: limit, seconds: 5).bytes
    }

    /// Whether systemd starts chunksnap before containers; nil without systemd.
    private static var snapshotterStartsWithNode: Bool? {
        guard Directory.exists("/run/systemd/system") else { return nil }
        return Directory.exists("/etc/systemd/system/multi-user.target.wants/chunksnap.service")
    }

    private static func check(_ status: DoctorCheck.Status, _ found: String, _ advice: String = "") -> DoctorCheck {
        DoctorCheck(name: "containerd", status: status, found: found, advice: advice)
    }

    /// `socket`: the socket on which chunksnap serves containerd; nil when snapshotter.enabled is false.
    package static func judge(
        _ containerd: ContainerdConfiguration, socket: String?, startsWithNode: Bool?
    ) -> DoctorCheck? {
        guard let socket else {
            return containerd.usesChunkd
                ? check(
                    .fail, "uses the snapshotter chunkd, which is disabled",
                    "set snapshotter.enabled: true and start chunksnap, or change containerd's configuration") : nil
        }
        guard containerd.knowsChunkd else {
            return check(
                .fail, "is not configured with the snapshotter chunkd",
                "add it to containerd's configuration, in the syntax of that file's version, and restart containerd: "
                    + "docs/install/host.md")
        }
        if containerd.address != socket {
            return check(
                .fail, "looks for chunkd at \(containerd.address ?? "no address")",
                "set address = \"\(socket)\" in [proxy_plugins.chunkd]")
        }
        if containerd.rebases {
            return check(
                .fail, "unpacks layers without their parents: deleted files reappear",
                "remove \"rebase\" from the capabilities of [proxy_plugins.chunkd]")
        }
        if containerd.mapsOwnersInVain {
            return check(
                .fail, "is older than 2.0 and fails on pods in user namespaces",
                "remove \"remap-ids\" from the capabilities of [proxy_plugins.chunkd]")
        }
        if containerd.isDefault, startsWithNode == false {
            return check(
                .fail,
                "puts every container on chunkd's snapshots, and chunksnap is not enabled at boot: after a "
                    + "reboot no container would start",
                "systemctl enable chunksnap chunkgate")
        }
        guard containerd.isDefault else {
            return check(
                .warn, "is configured with the snapshotter chunkd, but has another default",
                "make it the default: docs/install/host.md")
        }
        guard containerd.annotates else {
            return check(
                .fail, "does not tell snapshotters which image a layer belongs to: native images fail",
                "set disable_snapshot_annotations = false: docs/install/host.md")
        }
        if let directory = containerd.skippedVerifiers, (try? Directory.names(directory))?.isEmpty == false {
            return check(
                .warn, "does not run the image verifiers in \(directory)",
                "derive its configuration again from the original, and restart it: docs/install/host.md")
        }
        guard containerd.hasRoot else {
            return check(
                .warn, "uses chunkd for all containers, but cannot tell the kubelet where images are stored",
                "set root in [proxy_plugins.chunkd.exports]: docs/install/host.md")
        }
        return check(.ok, "uses chunkd for all containers")
    }
}
