import NodePlan
import TOMLReading
import Testing

/// How a platform sets up containerd, reduced to what the installer reads.
struct Layout: Sendable, CustomTestStringConvertible {
    var name: String
    var release = "2.1.4"
    var unitName = "containerd.service"
    /// The unit and its drop-ins.
    var unit = ["[Service]\nType=notify\nExecStart=/usr/bin/containerd\nKillMode=process\nRestart=always\n"]
    /// What its configuration adds to the defaults. IMAGES, REGISTRY and RUNTIME stand for the tables of its version.
    var settings = ""
    var variables: [String: String] = [:]
    /// What a boot loses besides /run.
    var volatile: [String] = []

    var testDescription: String { name }

    private static let defaults = """
        root = "/var/lib/containerd"
        [grpc]
        address = "/run/containerd/containerd.sock"
        [IMAGES]
        snapshotter = "overlayfs"
        disable_snapshot_annotations = true
        discard_unpacked_layers = false
        [REGISTRY]
        config_path = ""
        [RUNTIME.containerd.runtimes.runc]
        runtime_type = "io.containerd.runc.v2"
        snapshotter = ""
        options = {SystemdCgroup = true}
        """
    private static let transfer = """
        [IMAGES]
        use_local_image_pull = false
        max_concurrent_downloads = 3
        image_pull_with_sync_fs = false
        """

    /// As `containerd config dump` prints it.
    func config() throws -> ContainerdConfig {
        let isModern = !release.hasPrefix("1.")
        let (images, runtime) =
            isModern
            ? ("plugins.'io.containerd.cri.v1.images'", "plugins.'io.containerd.cri.v1.runtime'")
            : ("plugins.'io.containerd.grpc.v1.cri'", "plugins.'io.containerd.grpc.v1.cri'")
        let parts = [
            "version = \(isModern ? 3 : 2)", Self.defaults, isModern ? Self.transfer : "",
            "[RUNTIME]\nenable_selinux = false\ncontainerd.default_runtime_name = 'runc'", settings,
        ]
        let trees = try parts.map { part in
            try TOML(
                parsing: part.replacing("IMAGES", with: isModern ? images : images + ".containerd")
                    .replacing("REGISTRY", with: images + ".registry").replacing("RUNTIME", with: runtime))
        }
        return ContainerdConfig(trees.reduce(.table([:])) { $0.merging($1) })
    }

    static let kubeadm = Layout(name: "kubeadm")
    static let eks = Layout(
        name: "EKS, Amazon Linux 2023", release: "2.2.4",
        unit: kubeadm.unit + ["[Service]\nSlice=runtime.slice\n"],
        settings: """
            [IMAGES]
            discard_unpacked_layers = true
            pinned_images.sandbox = "localhost/kubernetes/pause"
            [REGISTRY]
            config_path = "/etc/containerd/certs.d:/etc/docker/certs.d"
            """)
    static let aks = Layout(
        name: "AKS, Ubuntu", release: "1.7.28",
        settings: """
            [REGISTRY]
            config_path = "/etc/containerd/certs.d"
            headers.X-Meta-Source-Client = ["azure/aks"]
            [RUNTIME.containerd.runtimes.untrusted]
            snapshotter = "overlayfs"
            """)
    static let azureLinux = Layout(
        name: "AKS, Azure Linux", release: "2.2.4",
        unit: ["[Service]\nExecStartPre=-/sbin/modprobe overlay\nExecStart=/usr/bin/containerd\nKillMode=process\n"],
        settings: aks.settings)
    static let gke = Layout(
        name: "GKE, Ubuntu", release: "1.7.28",
        settings: """
            required_plugins = ["io.containerd.grpc.v1.cri"]
            [IMAGES]
            discard_unpacked_layers = true
            [REGISTRY.mirrors."docker.io"]
            endpoint = ["https://mirror.gcr.io", "https://registry-1.docker.io"]
            """)
    static let cos = Layout(
        name: "GKE, Container-Optimized OS", settings: gke.settings,
        variables: ["HOST_DIR": "/home/kubernetes/bin/chunkd", "STATE_DIR": "/var/lib/containerd/chunkd"],
        volatile: ["/etc/"])
    static let kind = Layout(
        name: "kind", release: "2.3.4",
        unit: ["[Service]\nType=notify\nExecStart=/usr/local/bin/containerd\nKillMode=process\n"],
        settings: """
            [IMAGES]
            discard_unpacked_layers = true
            [proxy_plugins.fuse-overlayfs]
            type = "snapshot"
            address = "/run/containerd-fuse-overlayfs.sock"
            """)
    static let minikube = Layout(
        name: "minikube", release: "1.7.23",
        unit: [
            """
            [Service]
            ExecStart=/usr/bin/containerd \\
                  $CONTAINERD_OPTIONS \\
                  --root ${PERSISTENT_DIR}/var/lib/containerd
            KillMode=mixed
            """
        ], volatile: ["/etc/", "/opt/"])
    static let k3s = Layout(
        name: "k3s", release: "v2.1.5-k3s1", unitName: "k3s.service",
        unit: ["[Service]\nType=notify\nKillMode=process\nExecStart=/usr/local/bin/k3s \\\n    server \\\n\n"],
        settings: """
            imports = ["/var/lib/rancher/k3s/agent/etc/containerd/config-v3.toml.d/*.toml"]
            [IMAGES]
            use_local_image_pull = true
            [REGISTRY]
            config_path = "/var/lib/rancher/k3s/agent/etc/containerd/certs.d"
            """)
    static let rke2 = Layout(
        name: "RKE2", release: "v2.1.5-k3s1", unitName: "rke2-agent.service",
        unit: ["[Service]\nType=notify\nKillMode=process\nExecStart=/usr/local/bin/rke2 agent\n"],
        settings: k3s.settings.replacing("k3s", with: "rke2"))

    static let all = [kubeadm, eks, aks, azureLinux, gke, cos, kind, minikube, k3s, rke2]
}
