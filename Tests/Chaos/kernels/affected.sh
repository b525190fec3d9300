# shellcheck shell=sh disable=SC2154  # variables of node.sh
# Scenarios for kernels whose file-backed EROFS pads a short read with zeros (CVE-2026-31514).

# Shows that the kills of the other scenarios would find the defect.
try_without_chunkd() {
    step "control: killed readers cause wrong bytes on a file-backed mount"
    cp /t/control.erofs /var/lib/chunkd/
    reader mount /var/lib/chunkd/control.erofs /mnt || fail "no file-backed mount"
    outcome=$(bounded reader kill 100 /mnt 3)
    [ $? = 1 ] || flaw "the kills do not provoke the kernel's defect: $outcome"
    result "control, without chunkd: $outcome"
    umount /mnt
    rm /var/lib/chunkd/control.erofs
}

# Starts a container on /mnt, which compares its files over and over until stop_container.
start_container() {
    mount_overlay
    mkdir -p /t/bundle
    cat >/t/bundle/config.json <<'JSON'
{"ociVersion": "1.0.2", "root": {"path": "/merged"},
 "process": {"cwd": "/", "env": ["PATH=/"], "args": ["/busybox", "sh", "-ec",
    "until [ -e /stop ]; do /reader compare / 1 2 3 4 5 6; echo right; /busybox sleep 0.2; done; /reader compare / 1 2 3 4 5 6"]},
 "mounts": [{"destination": "/proc", "type": "proc"}, {"destination": "/dev", "type": "tmpfs"},
    {"destination": "/original", "type": "bind", "source": "/original", "options": ["bind", "ro"]}],
 "linux": {"namespaces": [{"type": "pid"}, {"type": "mount"}, {"type": "network"}, {"type": "ipc"}, {"type": "uts"}]}}
JSON
    # An initramfs cannot be left with pivot_root(2).
    runc run --no-pivot --bundle /t/bundle try >/t/container.log 2>&1 &
    container=$!
    until_true 120 "the container does not start" runc exec try /busybox true
}
stop_container() {
    touch /merged/stop
    until_true 180 "the container does not end" has_ended "$container"
    wait "$container" || flaw "the container failed: $(tail -n 1 /t/container.log)"
    umount /merged
    rm -r /var/lib/chunkd/upper
}

# certificate NAME: the settings that name the certificate of a node.
certificate() { echo "certFile: /t/pki/$1.crt, keyFile: /t/pki/$1.key, caFile: /t/pki/ca.crt"; }

# A second node with the whole image, on other ports and in other directories.
start_peer() {
    configure 'stateDir: /var/lib/chunkd/peer' 'runDir: /run/peer' 'metrics: {address: "127.0.0.1:4721"}' \
        "cluster: {$(certificate peer), listen: \"192.0.2.2:4720\"}"
    mkdir /var/lib/chunkd/peer
    start
    bounded chunkctl prefetch localhost:5000/try/tree:1 >/t/prefetch.log 2>&1 || fail "the peer does not get the image"
    peer="$gate $agent"
    mv /t/agent.log /t/peer.log
}
sees_peer() { chunkctl peers | grep -q '^peer .*alive'; }

try_container() {
    step "with default settings, a container reads an image from a peer while other readers are killed"
    ip address add 192.0.2.1/32 dev lo
    ip address add 192.0.2.2/32 dev lo
    chown -R chunkd /t/pki
    start_peer
    configure "cluster: {$(certificate node), advertise: 192.0.2.1, seeds: [\"192.0.2.2:4720\"]}"
    start
    until_true 60 "the node does not see its peer" sees_peer
    mount_image
    start_container
    end_readers "container" kill "$KILLS" /merged 3 4 5 6
    stop_container
    from_peer=$(metric 'chunkd_fetched_bytes_total{source="peer"}')
    from_registry=$(metric 'chunkd_fetched_bytes_total{source="registry"}')
    [ "$from_peer" -gt "$from_registry" ] || flaw "the image did not come from the peer"
    result "container: compared its files $(grep -c right /t/container.log) times;" \
        "$from_peer bytes came from the peer, $from_registry from the registry"
    unmount_image
    # shellcheck disable=SC2086  # two processes
    kill $peer && wait $peer
    reset
}
