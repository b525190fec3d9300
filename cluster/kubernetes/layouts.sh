# shellcheck shell=bash disable=SC2154  # dir, root and bootstrapped are those of `node`
# Turns a node into an imitation of a platform's: its units, paths, mounts and the form of containerd's configuration.
# The programs stay this machine's. Each layout names the source that it follows.

cri='plugins."io.containerd.grpc.v1.cri"' cri_images='plugins."io.containerd.cri.v1.images"' cri_runtime='plugins."io.containerd.cri.v1.runtime"'

# config_v2: the start of a short file. It has only what this machine needs, and ends in the table `containerd`.
config_v2() {
    cat <<TOML
[$cri]
sandbox_image = "registry.test/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[$cri.cni]
bin_dir = "/usr/lib/cni"
[$cri.containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[$cri.containerd.runtimes.runc.options]
SystemdCgroup = true
[$cri.containerd]
default_runtime_name = "runc"
TOML
}
# config_v3 SANDBOX-IMAGE: likewise. It ends in the table of the images plugin.
config_v3() {
    cat <<TOML
[$cri_runtime]
restrict_oom_score_adj = true
disable_apparmor = true
[$cri_runtime.cni]
bin_dir = "/usr/lib/cni"
[$cri_runtime.containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
[$cri_runtime.containerd.runtimes.runc.options]
SystemdCgroup = true
[$cri_images.pinned_images]
sandbox = "$1"
[$cri_images]
TOML
}

# drop_in UNIT NAME LINE…
drop_in() {
    mkdir -p "$root/etc/systemd/system/$1.service.d"
    printf '%s\n' "${@:3}" >"$root/etc/systemd/system/$1.service.d/$2.conf"
}

# As a distribution's package installs it.
packaged_containerd() {
    mv "$root"/usr/local/bin/{containerd,containerd-shim-runc-v2,ctr} "$root/usr/bin/"
    sed s,/usr/local/bin/,/usr/bin/, "$root/etc/systemd/system/containerd.service" >"$root/usr/lib/systemd/system/containerd.service"
    rm "$root/etc/systemd/system/containerd.service"
    ln -sf /usr/lib/systemd/system/containerd.service "$root/etc/systemd/system/multi-user.target.wants/"
}

# kubernetes.io, "Container Runtimes": the output of `containerd config default`, which sets no config_path.
layout_kubeadm() { sed -i "s|config_path = '/etc/containerd/certs.d'|config_path = ''|" "$root/etc/containerd/config.toml"; }

# awslabs/amazon-eks-ami: nodeadm writes the file at each boot and then starts containerd. No registry has the sandbox image.
layout_eks() {
    packaged_containerd
    cat >"$root/etc/kubernetes/containerd.toml" <<TOML
version = 3
root = "/var/lib/containerd"
state = "/run/containerd"
[grpc]
address = "/run/containerd/containerd.sock"
$(config_v3 localhost/kubernetes/pause)
discard_unpacked_layers = true
[$cri_images.registry]
config_path = "/etc/containerd/certs.d:/etc/docker/certs.d"
TOML
    rm "$root/etc/containerd/config.toml" "$root"/etc/systemd/system/multi-user.target.wants/{containerd,kubelet}.service
    skopeo copy -q docker://registry.test/pause:1 "oci-archive:$root/etc/kubernetes/pause.tar:localhost/kubernetes/pause:latest"
    unit nodeadm dbus.service "/bin/sh -ec 'cp /etc/kubernetes/containerd.toml /etc/containerd/config.toml; systemctl start containerd; \
ctr -n k8s.io images ls -q | grep -q localhost/ || ctr -n k8s.io images import /etc/kubernetes/pause.tar; systemctl start kubelet'" \
        'Type=oneshot\nRestart=no'
    drop_in containerd 00-runtime-slice '[Service]' Slice=runtime.slice
    drop_in kubelet 00-runtime-slice '[Unit]' Wants=containerd.service '[Service]' Slice=runtime.slice
}

# Azure/AgentBaker: the credential provider reads a file that only root may read, and the kubelet's flags are in a variable.
layout_aks_ubuntu() {
    local kubelet=$root/etc/systemd/system/kubelet.service
    packaged_containerd
    cat >"$root/etc/containerd/config.toml" <<TOML
version = 2
$(config_v2)
[$cri.registry]
config_path = "/etc/containerd/certs.d"
[$cri.registry.headers]
X-Meta-Source-Client = ["azure/aks"]
[metrics]
address = "0.0.0.0:10257"
TOML
    drop_in containerd exec_start '[Service]' ExecStartPost=/bin/true
    sed -n 's|^ExecStart=[^ ]* |KUBELET_FLAGS=|p' "$kubelet" >"$root/etc/default/kubelet"
    # shellcheck disable=SC2016  # for systemd
    sed -i -E 's|^(ExecStart=[^ ]*) .*|EnvironmentFile=/etc/default/kubelet\n\1 $KUBELET_FLAGS|' "$kubelet"
    (umask 077 && echo test-password >"$root/etc/kubernetes/azure.json")
    echo '    args: [/etc/kubernetes/azure.json]' >>"$root/etc/kubernetes/providers.yaml"
    # shellcheck disable=SC2016  # for the provider's shell
    sed -i -e 's/"username": "cloud"/"username": "team"/' -e 's/$(curl .*)/$(cat "$1")/' "$root/etc/kubernetes/providers/stand-in"
}

# The same, with a unit that does not tell systemd when containerd is ready.
layout_aks_azure_linux() {
    layout_aks_ubuntu
    sed /^Type=notify/d "$root/usr/lib/systemd/system/containerd.service" >"$root/etc/systemd/system/containerd.service"
}

# kubernetes/kubernetes, cluster/gce/gci/configure-helper.sh: inline mirrors, which exclude config_path.
layout_gke_ubuntu() {
    packaged_containerd
    cat >"$root/etc/containerd/config.toml" <<TOML
version = 2
required_plugins = ["io.containerd.grpc.v1.cri"]
disabled_plugins = ["io.containerd.internal.v1.restart"]
[grpc]
gid = 412
$(config_v2)
discard_unpacked_layers = true
[$cri.registry.mirrors."upstream.test"]
endpoint = ["https://registry.test", "https://upstream.test"]
TOML
}

# Google's overview of the file system of Container-Optimized OS. GKE makes some more directories executable.
layout_gke_cos() {
    layout_gke_ubuntu
    # Debian would empty /tmp at boot, and with it the writable layer of /etc.
    ln -sf /dev/null "$root/etc/tmpfiles.d/tmp.conf"
    cat >"$root/node-mounts" <<'SH'
remount() { mkdir -p "$2" && mount --rbind "$2" "$2" && mount -o "remount,bind,$1" "$2"; }
mount -t tmpfs -o noexec,mode=1777 tmpfs /tmp
mkdir -p /tmp/etc_overlay/etc /tmp/etc_overlay/.work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/tmp/etc_overlay/etc,workdir=/tmp/etc_overlay/.work /etc
for directory in /home /var /var/lib; do remount noexec $directory; done
for directory in /home/kubernetes/bin /var/lib/containerd /var/lib/kubelet /var/lib/toolbox; do remount exec $directory; done
mount -o remount,bind,ro /
SH
}

# kubernetes-sigs/kind, images/base: no D-Bus, and a proxy plugin that nothing serves.
# Docker lets any user of a container listen on any port.
layout_kind() {
    echo net.ipv4.ip_unprivileged_port_start=0 >"$dir/sysctl.conf"
    ln -sf /dev/null "$root/etc/systemd/system/dbus.service"
    ln -sf /dev/null "$root/etc/systemd/system/dbus.socket"
    cat >"$root/etc/containerd/config.toml" <<TOML
version = 2
[proxy_plugins]
[proxy_plugins."fuse-overlayfs"]
type = "snapshot"
address = "/run/containerd-fuse-overlayfs.sock"
$(config_v2)
discard_unpacked_layers = true
snapshotter = "overlayfs"
[$cri.containerd.runtimes.test-handler]
runtime_type = "io.containerd.runc.v2"
TOML
}

# kubernetes/minikube, deploy/iso: the virtual machine's root is in memory, and stopping containerd kills its shims.
layout_minikube() {
    packaged_containerd
    cat >"$root/etc/containerd/config.toml" <<TOML
version = 2
root = "/var/lib/containerd"
$(config_v2)
discard_unpacked_layers = true
snapshotter = "overlayfs"
[$cri.registry]
config_path = "/etc/containerd/certs.d"
TOML
    cat >"$root/usr/lib/systemd/system/containerd.service" <<'UNIT'
[Service]
EnvironmentFile=-/etc/sysconfig/containerd
EnvironmentFile=/run/minikube/env
ExecStart=/usr/bin/containerd \
      $CONTAINERD_OPTIONS \
      --root ${PERSISTENT_DIR}/var/lib/containerd
Delegate=yes
KillMode=mixed
Restart=on-abnormal
UNIT
    cat >"$root/node-mounts" <<'SH'
mkdir -p /mnt/vda1/var/lib /run/minikube /run/etc
mount --bind /var/lib /mnt/vda1/var/lib
echo PERSISTENT_DIR=/mnt/vda1 >/run/minikube/env
mount -t tmpfs -o mode=755 tmpfs /run/etc
cp -ax /etc/. /run/etc
mount --bind /run/etc /etc
mount -t tmpfs -o mode=755 tmpfs /opt
SH
}

# rancher NAME TYPE: k3s-io/k3s, pkg/agent. One unit writes containerd's file at each start, and runs containerd and the kubelet.
# It ends when either does. containerd's programs are not on the PATH.
rancher() {
    local data=/var/lib/rancher/$1 units=$root/etc/systemd/system kubelet
    local bin=$data/data/0123abcd/bin config=$data/agent/etc/containerd
    kubelet=$(sed -n 's/^ExecStart=//p' "$units/kubelet.service")
    mkdir -p "$dir/disk${bin#/var/lib}"
    mv "$root"/usr/local/bin/{containerd,containerd-shim-runc-v2,ctr} "$dir/disk${bin#/var/lib}/"
    ln -s 0123abcd "$dir/disk/rancher/$1/data/current"
    ln -s "$bin" "$dir/disk/rancher/$1/bin"
    rm -rf "$units"/{,multi-user.target.wants/}{containerd,kubelet}.service "$root"/usr/bin/{containerd*,ctr} \
        "$root/usr/lib/systemd/system/containerd.service" "$root/etc/containerd"
    sed -i s,/run/containerd/,/run/k3s/containerd/, "$root/etc/kubernetes/kubelet.yaml"
    cat >"$root/usr/local/bin/$1" <<SH
#!/bin/bash
mkdir -p $config $data/agent/containerd
chmod 700 $data/agent
cat >$config/config.toml <<'TOML'
# File generated by $1. DO NOT EDIT. Use config-v3.toml.tmpl instead.
version = 3
imports = ["$config/config-v3.toml.d/*.toml"]
root = "$data/agent/containerd"
state = "/run/k3s/containerd"
[grpc]
address = "/run/k3s/containerd/containerd.sock"
$(config_v3 registry.test/pause:1)
snapshotter = "overlayfs"
disable_snapshot_annotations = true
use_local_image_pull = true
[$cri_images.registry]
config_path = "$config/certs.d"
TOML
export PATH=$bin:\$PATH
env --unset NOTIFY_SOCKET setpriv --pdeathsig KILL containerd -c $config/config.toml >>$data/agent/containerd/containerd.log 2>&1 &
until ctr --address /run/k3s/containerd/containerd.sock --connect-timeout 1s version >/dev/null 2>&1; do
    kill -0 \$! || exit 1
    sleep 0.2
done
env --unset NOTIFY_SOCKET setpriv --pdeathsig KILL $kubelet &
[ -z "\${NOTIFY_SOCKET:-}" ] || systemd-notify --ready
wait -n
exit 1
SH
    chmod +x "$root/usr/local/bin/$1"
    unit "$1-agent" dbus.service "/usr/local/bin/$1 agent" "Type=$2\nNotifyAccess=all\nKillMode=process\nDelegate=yes\nTasksMax=infinity\n$bootstrapped"
}
layout_k3s() { rancher k3s notify; }
layout_rke2() { rancher rke2 simple; }
