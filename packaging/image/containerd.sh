# shellcheck shell=sh disable=SC2154  # root, units, notes and the settings are chunkgate-host's
# Moves a node's containerd to and from chunkd's snapshotter. Sourced by chunkgate-host, in the pod and on the node.

drop_in=$units/containerd.service.d/zz-chunkd.conf
applied=/run/chunkd-containerd

containerd_pid() { host systemctl show --value -p MainPID containerd.service; }
# Whether the running containerd was started with a derived configuration.
is_derived() { [ -e "$root$applied/pid" ] && [ "$(cat "$root$applied/pid")" = "$(containerd_pid)" ]; }
runs_with() { is_derived && grep -qx "$1" "$root$applied/settings"; }

# The node's own configuration, as the running containerd has it.
node_dump() {
    if is_derived; then
        cat "$root$applied/node.toml"
    else
        # shellcheck disable=SC2046  # its arguments
        host /bin/sh -s dump $(tr '\0' ' ' <"$root/proc/$(containerd_pid)/cmdline") <"$scripts/containerd-config"
    fi
}
containerd_config() { sh "$scripts/containerd-config" "$@"; }
node_setting() { node_dump 2>/dev/null | containerd_config get - "$1"; }
containerd_images() { CONTAINERD_ADDRESS=$(node_setting address) host /bin/sh "$HOST_DIR/bin/containerd-images" "$1"; }
# Major and minor version as one number: 107, 201.
containerd_version() {
    host "/proc/$(containerd_pid)/exe" --version | awk '{ sub(/^v/, "", $3); split($3, part, "."); print part[1] * 100 + part[2] }'
}

# settings CLASS DEFAULT HOSTS: the text of containerd-config's SETTINGS.
settings() {
    printf '%s\n' "SOCKET=$SNAPSHOTTER_SOCKET" "STATE_DIR=$STATE_DIR" "CLASS=$1" "DEFAULT=$2"
    if [ "$3" = true ]; then echo "HOSTS_DIR=$HOST_DIR/certs.d"; else echo HOSTS_DIR=; fi
}

# The unit's own command line, as its files have it.
containerd_command() {
    host systemctl cat containerd.service | awk -v ours="# $drop_in" '
        /^# \// { skip = $0 == ours }
        skip { next }
        continued { command = command " " $0 }
        !continued && /^[ \t]*ExecStart[ \t]*=/ { command = $0; sub(/^[^=]*=[ \t]*/, "", command); continued = 1 }
        continued { continued = sub(/\\$/, "", command) }
        END { print command }'
}

# Prints why containerd cannot use chunkd on this node, if there is a reason. Changes nothing.
containerd_obstacle() {
    if ! is_active containerd.service; then
        echo "containerd.service is not running: k3s, RKE2 and CRI-O are not supported"
    elif ! host /bin/sh -c 'command -v ctr && command -v awk' >/dev/null; then
        echo "the node has no ctr or no awk"
    elif [ "$(containerd_version)" -lt 107 ]; then
        echo "containerd 1.7 or later is required"
    elif [ -n "${POD_UID:-}" ] && [ -z "$(host ctr --address "$(node_setting address)" -n k8s.io containers ls -q \
        "labels.\"io.kubernetes.pod.uid\"==$POD_UID" 2>/dev/null)" ]; then
        echo "the kubelet does not use containerd.service: k3s, RKE2 and CRI-O are not supported"
    elif [ "$(containerd_command | cut -c 1 | tr -d 'a-z/')" != "" ]; then
        echo "ExecStart= of containerd.service has a prefix or quotes, which chunkd cannot wrap"
    else
        settings "$CONTAINERD_REGISTER" "$CONTAINERD_DEFAULT" "$CONTAINERD_REGISTRY_ACCESS" >/tmp/settings
        { node_dump 2>/dev/null | containerd_config derive - /tmp/settings >/dev/null; } 2>&1 || true
    fi
}

restart_containerd() {
    say "restarting containerd; running containers continue"
    host systemctl daemon-reload
    host systemctl restart containerd.service
}

# start_through_chunkd CLASS DEFAULT HOSTS: from containerd's next start on.
start_through_chunkd() {
    write "$HOST_DIR/containerd" <<EOF
$(settings "$@")
EOF
    write "$drop_in" <<EOF
# Written by chunkd's chart, and removed with it. containerd's configuration files are not changed.
[Unit]
RequiresMountsFor=$HOST_DIR
[Service]
ExecStart=
ExecStart=/bin/sh $HOST_DIR/bin/containerd-config run $HOST_DIR/containerd $(containerd_command)
EOF
    if [ "$changed" = true ]; then host systemctl daemon-reload; fi
    # containerd 1.7 ignores exports.root, and tells the kubelet that the images are here.
    link=$root$(node_setting root)/io.containerd.snapshotter.v1.chunkd
    [ -e "$link" ] || ln -sfn "$STATE_DIR" "$link"
}
is_applied() { is_derived && cmp -s "$root$HOST_DIR/containerd" "$root$applied/settings"; }

# apply CLASS DEFAULT HOSTS: now. A containerd that does not come up gets its former settings back.
apply() {
    former=$(cat "$root$HOST_DIR/containerd" 2>/dev/null) || former=
    start_through_chunkd "$@"
    if is_applied; then return 0; fi
    if restart_containerd && is_applied && CONTAINERD_ADDRESS=$(node_setting address) host ctr plugins ls |
        awk '$1 ~ /cri/ || $2 == "cri" { if ($NF == "error") exit 1 }'; then
        return 0
    fi
    host journalctl --no-pager -o cat -n 10 -u containerd.service >&2 || true
    if [ -n "$former" ]; then echo "$former" >"$root$HOST_DIR/containerd"; else rm -f "$root$HOST_DIR/containerd" "$root$drop_in"; fi
    restart_containerd
    fail "containerd did not accept chunkd's settings, and runs with its previous ones; its log is above"
}

make_default() {
    if ! runs_with DEFAULT=true; then
        # chunksnap must have the node's images before the first container is created on it.
        is_derived || apply "$CONTAINERD_REGISTER" false "$CONTAINERD_REGISTRY_ACCESS"
        containerd_images adopt || fail "chunksnap could not adopt the node's images: overlayfs stays the default"
    fi
    touch "$root$HOST_DIR/was-default"
    apply "$CONTAINERD_REGISTER" true "$CONTAINERD_REGISTRY_ACCESS"
    containerd_images adopt
}

# give_back_default CLASS HOSTS: new containers start on overlayfs. The consent to restart containerd came with the switch.
give_back_default() {
    [ -e "$root$HOST_DIR/was-default" ] || return 0
    # Before the restart so that no container creation fails, and after it for the images pulled in between.
    if is_derived; then containerd_images forget; fi
    apply "$1" false "$2"
    containerd_images forget
    rm "$root$HOST_DIR/was-default"
    say "new containers start on overlayfs"
}

# Takes chunkd out of containerd altogether. Returns 1 while containers have snapshots of chunksnap.
unregister() {
    [ -e "$root$drop_in" ] || return 0
    if has_containers "$STATE_DIR"; then return 1; fi
    if is_derived; then containerd_images forget && containerd_images purge || return 1; fi
    link=$root$(node_setting root)/io.containerd.snapshotter.v1.chunkd
    [ ! -L "$link" ] || rm "$link"
    rm "$root$drop_in"
    rmdir "$root${drop_in%/*}" 2>/dev/null || true
    host systemctl daemon-reload
    if is_derived && [ -e "$root$HOST_DIR/may-restart" ]; then restart_containerd; fi
    rm -rf "$root$applied" "$root$HOST_DIR/containerd" "$root$HOST_DIR/may-restart"
}

# Earlier releases wrote marked lines into the node's file.
remove_marked_lines() {
    rm -f "$root/etc/containerd/conf.d/chunkd.toml"
    file=$root/etc/containerd/config.toml
    grep -qs '^# chunkd: begin' "$file" || return 0
    cp -p "$file" "$file.chunkd"
    sed -e '/^# chunkd: begin/,/^# chunkd: end/d' -e '/ # chunkd$/d' -e 's/^# chunkd replaces: //' "$file" >"$file.chunkd"
    mv "$file.chunkd" "$file"
    if [ -e "$root$HOST_DIR/may-restart" ] && ! has_containers "$STATE_DIR"; then restart_containerd; fi
}

# Brings containerd to what the pod's values ask for. It is repeated every minute.
configure_containerd() {
    if [ "$CONTAINERD_RESTART" = true ]; then touch "$root$HOST_DIR/may-restart"; fi
    if [ "$CONTAINERD_REGISTER$CONTAINERD_DEFAULT" = falsefalse ]; then
        give_back_default false false
        # Containers are stopped and removed through the snapshotter that they were created with.
        unregister 2>/dev/null || say_once kept "containers use chunkd's snapshots: containerd keeps the snapshotter until they are gone"
        has_containers "$STATE_DIR" || remove_marked_lines
        return 0
    fi
    remove_marked_lines
    obstacle=$(containerd_obstacle)
    if [ -n "$obstacle" ]; then
        say_once obstacle "containerd does not use chunkd: $obstacle"
        # containerd may have started without chunkd, after its own configuration changed.
        if ! is_derived && [ -e "$root$HOST_DIR/was-default" ]; then containerd_images forget || true; fi
    elif [ "$CONTAINERD_DEFAULT" = true ]; then
        make_default
    else
        give_back_default true "$CONTAINERD_REGISTRY_ACCESS"
        if [ "$CONTAINERD_RESTART" = true ]; then
            apply true false "$CONTAINERD_REGISTRY_ACCESS"
        else
            start_through_chunkd true false "$CONTAINERD_REGISTRY_ACCESS"
            is_applied || say_once restart "restart containerd to apply its new configuration, or set containerd.restart"
        fi
        # Without their layers, images that plain pods have pulled could not be used in the class.
        if is_derived && [ "$(node_setting discard)" = true ]; then containerd_images adopt; fi
    fi
}
