/// Where the installer keeps things on a node: docs/internals/formats/node.md.
package struct Paths: Equatable, Sendable {
    /// HOST_DIR.
    package let directory: String

    /// Not in /run: after a reboot, containers start before the pod, and it may be one that needs them.
    package static let units = "/etc/systemd/system"
    /// What must still be done if the installer is interrupted. A boot does all of it.
    package static let notes = "/run/chunkgate-host"
    /// What the running containerd was started with.
    package static let applied = "/run/chunkd-containerd"
    /// chunksnap has served that containerd. Its next start empties the directory.
    package static let confirmed = applied + "/confirmed"
    /// A link to the directory of image verifiers, if that containerd has left the transfer service. chunksnap reads it too.
    package static let skippedVerifiers: String = applied + "/skipped-verifiers"
    /// The instance that has lost chunkd as its default, once it lists no image that overlayfs cannot unpack.
    static let forgotten = note("containerd-forgotten")
    package static let registries = "/etc/containerd/certs.d"
    package static let containerdConfig = "/etc/containerd/config.toml"
    static let udevRules = "/etc/udev/rules.d/59-chunkd.rules"

    /// In the order of installation: the entry points need a chunksnap that has the installer.
    package static let programs = ["chunkgate", "chunksnap", "containerd-config", "chunkgate-host"]
    /// What the image has in /usr/share/chunkd.
    package static let shipped = [Units.gate, Units.snapshotter, Units.driver, Units.watchdog, udevRules.lastComponent]
    /// The image's list of what the agent needs to run, as `sha256sum` prints it.
    package static let agentFiles: String = "/usr/share/chunkd/agent-files"

    package init(directory: String) { self.directory = directory }

    package func program(_ name: String) -> String { "\(directory)/bin/\(name)" }
    package var settings: String { directory + "/settings" }
    package var gateOptions: String { directory + "/options" }
    package var snapshotOptions: String { directory + "/snapshot-options" }
    package var driverOptions: String { directory + "/csi-options" }
    package var indexers: String { directory + "/indexers.pem" }
    /// The settings for containerd's next start.
    package var containerd: String { directory + "/containerd" }
    package var trial: String { directory + "/containerd-trial" }
    package var rejected: String { directory + "/containerd-rejected" }
    /// Consent to restart containerd, which the removal needs.
    package var mayRestart: String { directory + "/may-restart" }
    /// containerd may list images that overlayfs cannot unpack.
    package var wasDefault: String { directory + "/was-default" }
    package var hosts: String { directory + "/certs.d" }
    package var authorities: String { directory + "/authorities" }
    package var providers: String { directory + "/providers" }
    /// The standby agent's root directory.
    package var standby: String { directory + "/standby" }
    /// What the agent's container mounts.
    package var shared: String { directory + "/node" }
    /// A copy of `indexers`, for the digests of objects in buckets, which the agent verifies itself.
    package var sharedIndexers: String { shared + "/indexers.pem" }
    package var inlineHosts: String { shared + "/inline.d" }

    package static func unit(_ name: String) -> String { "\(units)/\(name)" }
    package static func podDropIn(_ unit: String) -> String { "\(units)/\(unit).d/pod.conf" }
    package static func note(_ name: String) -> String { "\(notes)/\(name)" }
    /// The unit must take up what is on disk.
    package static func due(_ unit: String) -> String { note(unit.prefix { $0 != "." } + "-due") }
    package static func enabling(_ unit: String) -> String {
        "\(units)/\(unit.hasSuffix(".timer") ? "timers" : "multi-user").target.wants/\(unit)"
    }
    /// containerd 1.7 ignores `exports.root`, and tells the kubelet that the images are here.
    package static func imageLink(root: String) -> String { root + "/io.containerd.snapshotter.v1.chunkd" }

    static let hostInstalls = ["/etc", "/usr/local/lib", "/usr/lib", "/lib"].map {
        "\($0)/systemd/system/\(Units.gate)"
    }

    /// All paths whose state the planner needs, apart from those that depend on containerd and the kubelet.
    package var observed: [String] {
        let own = [
            settings, gateOptions, snapshotOptions, driverOptions, containerd, trial, rejected, mayRestart, wasDefault,
            shared, Self.udevRules, Self.containerdConfig, Self.due("systemd"),
            Self.due("containerd"), Self.confirmed, Self.forgotten,
        ]
        let units = Units.all.flatMap { [Self.unit($0), Self.podDropIn($0), Self.enabling($0), Self.due($0)] }
        let dropIns = NodePlatform.all.flatMap { [$0.dropIn, $0.killModeDropIn, $0.commandDropIn] }
        return own + units + dropIns + Self.hostInstalls + NodeMigrations.observed(self)
    }
}

package enum Units {
    package static let gate = "chunkgate.service"
    package static let snapshotter = "chunksnap.service"
    package static let driver = "chunkcsi.service"
    package static let watchdog = "chunkwatch.service"
    package static let settler = "chunkd-settle.service"
    package static let remover = "chunkgate-remove.service"
    package static let lease = "chunkgate-remove.timer"
    package static let expiry: String = "chunkgate-expire.service"
    package static let standby: String = "chunkd-standby.service"
    package static let standbyMonitor: String = "chunkd-standby-monitor.service"

    package static let all = [
        gate, snapshotter, driver, watchdog, settler, remover, lease, expiry, standby, standbyMonitor,
    ]
}
