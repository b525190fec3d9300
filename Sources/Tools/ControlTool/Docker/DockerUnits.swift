/// The systemd units and other files that `chunkctl docker setup` creates. Pure.
enum DockerUnits {
    static let plugin = "chunkd-docker.service"
    /// Takes the place of a containerd that dockerd started.
    static let containerd = "chunkd-docker-containerd.service"
    static let containerdSocket = "/run/chunkd-docker/containerd.sock"

    static let pluginFile = "/etc/systemd/system/" + plugin
    static let containerdFile = "/etc/systemd/system/" + containerd
    static let containerdConfigFile = "/etc/chunkd/docker-containerd.toml"
    static let dropInFile = "/etc/systemd/system/docker.service.d/chunkd.conf"
    static let paths = [pluginFile, containerdFile, containerdConfigFile, dropInFile]

    private static let heading = "# Written by `chunkctl docker setup`; `chunkctl docker undo` removes it."

    static func dropIn(hasContainerd: Bool) -> String {
        let units =
            "chunkgate.service chunksnap.service chunkd.service \(plugin)" + (hasContainerd ? " \(containerd)" : "")
        return "\(heading)\n[Unit]\nWants=\(units)\nAfter=\(units)\n"
    }

    static func pluginUnit(chunkctl: String, address: String, namespace: String) -> String {
        """
        \(heading)
        [Unit]
        Description=chunkd: downloads layers for docker save and docker push
        StartLimitIntervalSec=0

        [Service]
        Type=exec
        User=root
        # For the control socket.
        SupplementaryGroups=chunkd
        ExecStart=\(word(chunkctl)) docker plugin --address \(word(address)) --namespace \(word(namespace))
        # Docker's API waits for it.
        Restart=always
        RestartSec=250ms
        Environment=LIBDISPATCH_LOG=NO
        # For credentials that belong to the user chunkd.
        CapabilityBoundingSet=CAP_DAC_READ_SEARCH
        NoNewPrivileges=yes
        PrivateDevices=yes
        PrivateTmp=yes
        ProtectHome=read-only
        ProtectSystem=full

        """
    }

    static func containerdUnit(program: String, dockerRoot: String) -> String {
        """
        \(heading)
        [Unit]
        Description=containerd for Docker, with chunkd's snapshotter
        After=chunksnap.service
        PartOf=docker.service
        RequiresMountsFor=\(word(dockerRoot))
        StartLimitIntervalSec=0

        [Service]
        Type=notify
        ExecStart=\(word(program)) --config \(containerdConfigFile)
        Restart=always
        RestartSec=1s
        Delegate=yes
        KillMode=process
        LimitCORE=infinity
        LimitNPROC=infinity
        TasksMax=infinity
        OOMScoreAdjust=-999

        """
    }

    /// As in dockerd's own configuration. Without it, containerd 2.3.9 and 2.4.4 load the drop-ins of containerd.service.
    private static let noImports: String = "imports = []"

    /// `text` of `containerdConfig` with `noImports`, which release 0.6.0 did not write.
    static func upgrading(containerdConfig text: String) -> String {
        text.contains("imports") ? text : text.replacing("\nversion = 2\n", with: "\nversion = 2\n\(noImports)\n")
    }

    /// It has the root directory of dockerd's own containerd, and so its images.
    static func containerdConfig(dockerRoot: String, snapshotter: String) -> String {
        """
        \(heading)
        version = 2
        \(noImports)
        root = \(quoted(dockerRoot + "/containerd/daemon"))
        state = "/run/chunkd-docker/containerd"
        disabled_plugins = ["io.containerd.grpc.v1.cri"]

        [grpc]
          address = "\(containerdSocket)"

        \(proxyPlugin(snapshotter))
        """
    }

    /// This table is the same in all versions of containerd's configuration.
    static func proxyPlugin(_ socket: String) -> String {
        "[proxy_plugins.chunkd]\n  type = \"snapshot\"\n  address = \(quoted(socket))\n"
    }

    private static func quoted(_ text: String) -> String {
        "\"" + text.replacing("\\", with: "\\\\").replacing("\"", with: "\\\"") + "\""
    }

    private static func word(_ text: String) -> String { quoted(text).replacing("%", with: "%%") }
}
