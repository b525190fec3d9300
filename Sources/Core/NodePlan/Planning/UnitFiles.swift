/// The drop-ins that make the units of a host install use what is in HOST_DIR, and the units that only nodes have.
struct UnitFiles {
    let desired: DesiredState
    let node: Node

    private var paths: Paths { desired.paths }

    /// Of all file systems that a directory may be on. Its disk may be marked nofail, and is then not awaited otherwise.
    private func mounts(_ directory: String) -> String {
        sequence(first: node.resolved[directory] ?? directory, next: \.parentDirectory).prefix { $0 != "/" }
            .map { UnitText.mountUnit(of: $0) + " " }.joined()
    }

    var gate: String {
        """
        [Unit]
        After=\(mounts(desired.stateDirectory))
        [Service]
        RuntimeDirectory=
        ExecStartPre=
        ExecStartPre=\(StatePlacement.preparation(desired, node))
        EnvironmentFile=
        EnvironmentFile=\(paths.gateOptions)
        ExecStart=
        ExecStart=\(paths.program("chunkgate")) $OPTIONS

        """
    }

    /// The node knows no such user: chunksnap is started as root and becomes it.
    var snapshotter: String {
        """
        [Service]
        User=
        Group=
        StateDirectory=
        ReadWritePaths=-\(desired.stateDirectory)/snapshotter
        CapabilityBoundingSet=CAP_SETUID CAP_SETGID CAP_SETPCAP
        SystemCallFilter=@setuid
        ExecCondition=
        EnvironmentFile=
        EnvironmentFile=\(paths.snapshotOptions)
        ExecStart=
        ExecStart=\(paths.program("chunksnap")) $OPTIONS
        \(passages.map { $0 + "\n" }.joined())
        """
    }

    /// Lets chunksnap reach its program and its ledger below a directory that its unit hides or its user may not search. It
    /// sees nothing else of such a directory.
    private var passages: [String] {
        let state = node.resolved[desired.stateDirectory] ?? desired.stateDirectory
        let programs = (node.resolved[paths.directory] ?? paths.directory) + "/bin"
        // An upgrade of containerd may close its root at any time.
        let root = node.resolved[node.runtime.root] ?? node.runtime.root
        let closed = node.closedDirectory ?? (state.hasPrefix(root + "/") ? root : nil)
        let hidden = ["/home", "/root"] + (closed.map { [$0] } ?? [])
        let binds = [("BindReadOnlyPaths=", programs), ("BindPaths=-", state + "/snapshotter")]
            .filter { _, path in hidden.contains { path.hasPrefix($0 + "/") } }.map { $0 + $1 }
        guard !binds.isEmpty else { return [] }
        // The mask may apply to the mount points that systemd creates. chunksnap sets its own.
        return ["ProtectHome=tmpfs", "UMask=0022"] + (closed.map { ["TemporaryFileSystem=\($0):ro"] } ?? []) + binds
    }

    func driver(kubeletDirectory: String) -> String {
        """
        [Unit]
        After=chunkgate.service \(mounts(kubeletDirectory))
        ConditionPathExists=\(paths.program("chunksnap"))
        [Service]
        EnvironmentFile=\(paths.driverOptions)
        ExecStart=
        ExecStart=\(paths.program("chunksnap")) --role csi --kubelet-dir ${KUBELET_DIR} $OPTIONS

        """
    }

    func watchdog(options: [String]) -> String {
        """
        [Unit]
        After=\(mounts(paths.directory))
        ConditionPathExists=\(paths.program("chunksnap"))
        [Service]
        ExecStart=
        ExecStart=\(paths.program("chunksnap")) watch \(options.joined(separator: " "))

        """
    }

    var remover: String {
        """
        [Unit]
        Description=Removes chunkd from this node
        [Service]
        Type=oneshot
        ExecStart=/bin/sh \(paths.program("chunkgate-host")) remove \(paths.settings)

        """
    }

    /// The timer has a unit of its own, since systemd does not reliably tell a unit who has started it.
    var expiry: String {
        """
        [Unit]
        Description=Removes chunkd from this node, unless a pod has renewed the lease
        After=\(Units.remover)
        ConditionPathExists=\(paths.settings)
        [Service]
        Type=oneshot
        ExecStart=/bin/sh \(paths.program("chunkgate-host")) expire \(paths.settings)

        """
    }

    var lease: String {
        """
        [Unit]
        Description=Lease of chunkgate: a pod renews it
        [Timer]
        Unit=\(Units.expiry)
        OnActiveSec=\(desired.leaseSeconds)
        OnUnitInactiveSec=\(min(desired.leaseSeconds, 300))
        AccuracySec=1s
        [Install]
        WantedBy=timers.target

        """
    }

    /// It is not ordered after k3s, whose start ends only when its kubelet runs.
    var settler: String {
        """
        [Unit]
        Description=Adopts images for chunkd after a start of containerd, or takes chunkd out if containerd fails
        After=containerd.service chunksnap.service
        Before=kubelet.service
        StartLimitIntervalSec=0
        [Service]
        Type=oneshot
        ExecStart=/bin/sh \(paths.program("chunkgate-host")) settle \(paths.settings)
        TimeoutStartSec=10min
        Restart=on-abort
        RestartSec=5s
        Environment=LIBDISPATCH_LOG=NO

        """
    }

    /// It requires nothing, not even the disk of HOST_DIR: containerd must start without it.
    func containerd(_ launch: Launch) -> String {
        let entry = "/bin/sh \(paths.program("containerd-config"))"
        let (order, service) =
            switch launch {
            case .wrapped(let command):
                (
                    "",
                    "ExecStartPre=-\(entry) follow \(paths.containerd)\n" + StartCommand.lines(wrapping: command, paths)
                )
            case .imported(let file, let program, let config):
                (
                    "After=chunksnap.service chunkwatch.service\n",
                    // The file of the last start must go even if the entry point is lost.
                    "ExecStartPre=-/bin/sh -c 'rm -rf \(file) \(Paths.applied)'\n"
                        + "ExecStartPre=-\(entry) import \(paths.containerd) \(file) \(program) -c \(config)"
                )
            }
        return """
            # Written by chunkd's chart, and removed with it. containerd's configuration files are not changed.
            [Unit]
            After=\(mounts(paths.directory))
            Wants=\(Units.settler)
            \(order)[Service]
            \(service)

            """
    }
}
