# shellcheck shell=sh disable=SC2154  # root, units and the settings are chunkgate-host's
# Installs and removes the CSI driver. Sourced by chunkgate-host.
# The kubelet cannot delete a pod without the driver of its volumes, so the driver stays until the last of them is gone.

has_driver() { [ -e "$root$units/chunkcsi.service" ]; }
installed_kubelet_dir() { sed -n 's/^KUBELET_DIR=//p' "$root$HOST_DIR/csi-options" 2>/dev/null || true; }

# The kubelet's own records also cover volumes that are still downloading, or not yet mounted after a reboot.
has_volumes() {
    # shellcheck disable=SC2016  # for the node's shell
    has_driver && host /bin/sh -c 'grep -qsF \"csi.chunkd.dev\" "$0"/pods/*/volumes/kubernetes.io~csi/*/vol_data.json' \
        "$(installed_kubelet_dir)"
}

remove_unused_driver() {
    if ! has_driver || has_volumes; then return 0; fi
    host systemctl disable --quiet --now chunkcsi.service
    rm -rf "$root$units/chunkcsi.service" "$root$units/chunkcsi.service.d" "$root$HOST_DIR/csi-options"
    host systemctl daemon-reload
}

install_driver() {
    options="--state-dir $STATE_DIR --control-socket $CONTROL_SOCKET --progress-seconds $CSI_PROGRESS_SECONDS --log-format json"
    if [ "$CSI" = true ] && [ "$LEAVING" = false ]; then
        kubelet_dir=${KUBELET_DIR:-$(kubelet_flag root-dir)}
        # A kubelet that is restarting shows no flags.
        [ -n "$kubelet_dir" ] || is_active kubelet.service || kubelet_dir=$(installed_kubelet_dir)
        kubelet_dir=${kubelet_dir:-/var/lib/kubelet}
    else
        remove_unused_driver
        has_driver || return 0
        # A new volume could be left incomplete, without an agent.
        options="$options --unmount-only"
        kubelet_dir=$(installed_kubelet_dir)
    fi
    # Not fatal: the node's containers may depend on this pod's agent.
    if ! host test -d "$kubelet_dir/plugins_registry"; then
        say "the CSI driver was not installed: $kubelet_dir is not the kubelet's root directory; set csi.kubeletDir"
        return 0
    fi
    write "$HOST_DIR/csi-options" <<EOF
KUBELET_DIR=$kubelet_dir
OPTIONS=$options
EOF
    [ "$changed" = false ] || note chunkcsi-due
    write "$units/chunkcsi.service.d/pod.conf" <<EOF
[Unit]
After=chunkgate.service $(mount_units "$kubelet_dir" | tr '\n' ' ')
ConditionPathExists=$HOST_DIR/bin/chunksnap
[Service]
EnvironmentFile=$HOST_DIR/csi-options
ExecStart=
ExecStart=$HOST_DIR/bin/chunksnap --role csi --kubelet-dir \${KUBELET_DIR} \$OPTIONS
EOF
    [ "$changed" = false ] || note chunkcsi-due
    put /usr/share/chunkd/chunkcsi.service "$units/chunkcsi.service"
    if [ "$changed" = true ] || is_noted chunkcsi-due || ! is_active chunkcsi.service; then
        # This also reloads the unit.
        host systemctl enable --quiet chunkcsi.service
        host systemctl restart chunkcsi.service
        rm -f "$root$notes/chunkcsi-due"
    fi
}
