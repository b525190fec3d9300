/// The units that run an agent while the node has no pod: docs/internals/formats/node.md, "The standby agent".
package struct StandbyUnits {
    private let desired: DesiredState

    package init(_ desired: DesiredState) { self.desired = desired }

    package var monitor: String {
        """
        [Unit]
        Description=Starts chunkd's standby agent when this node has lost its pod
        After=\(Units.gate)
        StartLimitIntervalSec=0
        [Service]
        ExecStart=\(desired.paths.program("chunksnap")) installer standby \(desired.paths.settings) \(desired.controlSocket)
        Restart=always
        RestartSec=5s
        RestartPreventExitStatus=2
        Environment=LIBDISPATCH_LOG=NO
        NoNewPrivileges=yes
        CapabilityBoundingSet=CAP_DAC_OVERRIDE
        RestrictAddressFamilies=AF_UNIX

        """
    }

    /// It has the mounts of the pod's agent. The node knows no such user, so `agent-start` is started as root and becomes it.
    package var agent: String {
        let writable: [String] = [desired.stateDirectory + "/agent", desired.runDirectory]
        return """
            [Unit]
            Description=chunkd: serves and completes lazy images until its pod is back
            BindsTo=\(Units.standbyMonitor)
            After=\(Units.standbyMonitor)
            ConditionPathExists=\(desired.paths.standby)\(Paths.agentFiles)
            StartLimitIntervalSec=0
            [Service]
            RootDirectory=\(desired.paths.standby)
            MountAPIVFS=yes
            BindPaths=\(writable.map { "\($0):\($0):norbind" }.joined(separator: " "))
            BindReadOnlyPaths=\(desired.paths.shared):/etc/chunkd/node -/etc/resolv.conf -/etc/hosts
            TemporaryFileSystem=/tmp:mode=1777,size=32M
            Environment=STANDBY_UID=\(desired.uid) STANDBY_GID=\(desired.gid) POD_IP=127.0.0.1
            Environment=SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt LIBDISPATCH_LOG=NO
            ExecStart=/usr/bin/chunkd pod agent-start
            Restart=always
            RestartSec=2s
            TimeoutStopSec=10s
            NoNewPrivileges=yes
            CapabilityBoundingSet=CAP_SETUID CAP_SETGID CAP_SETPCAP
            PrivateDevices=yes
            RestrictAddressFamilies=AF_UNIX AF_INET AF_INET6
            RestrictNamespaces=yes
            SystemCallArchitectures=native
            SystemCallFilter=@system-service
            SystemCallErrorNumber=EPERM

            """
    }
}
