# shellcheck shell=bash disable=SC2154  # n, dir and root are those of `node`
# A node in an emulator. The other nodes share this machine's kernel and its version of control groups. This one has the
# kernel, systemd, udev and runc of a release of Debian, and only cgroup v2. It is dozens of times slower.

# make_guest_root SYSTEM: SYSTEM is a directory of `programs guest`.
make_guest_root() {
    local name release
    [ -d "$1/usr/lib/modules" ] || fail "K8S_GUEST must name the directory that cluster/kubernetes/programs guest prints"
    mount_root "$1"
    make_system
    find "$root/boot" "$root/usr/lib/modules" -name 'vmlinuz*' -type f -exec mv {} "$dir/vmlinuz" \;
    # No package has run its scripts. systemd creates the users at the first boot.
    release=$(ls "$root/usr/lib/modules")
    depmod -b "$root" "$release"
    rm -rf "$root/var/run"
    ln -s /run "$root/var/run"
    for name in systemd-{firstboot,hwdb-update,journal-catalog-update,logind}.service getty.target; do
        ln -sf /dev/null "$root/etc/systemd/system/$name"
    done
    mkdir -p "$root"/etc/{modules-load.d,sysctl.d}
    echo virtio_net >"$root/etc/modules-load.d/network.conf"
    printf '%s\n' net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1 net.ipv6.conf.default.accept_dad=0 >"$root/etc/sysctl.d/pods.conf"
    unit network systemd-modules-load.service '/usr/bin/ip -batch /etc/kubernetes/network' \
        'Type=oneshot\nRestart=no\nRemainAfterExit=yes\n[Unit]\nBefore=containerd.service kube-proxy.service'
    # For `on`. Only the cluster's own network reaches it.
    install -D /bin/busybox "$root/usr/local/bin/busybox"
    unit shell network.service "/usr/local/bin/busybox nc -ll -p $guest_port -e /bin/sh"
}

# The guest cannot see this machine's files, and needs none of the settings that spare this machine's kernel.
layout_guest() {
    local program
    rm "$root/usr/local/bin/runc"
    for program in kubelet kube-proxy; do cp --remove-destination "$K8S_PROGRAMS/$program" "$root/usr/local/bin/"; done
    install -D -t "$root/usr/lib/cni" /usr/lib/cni/{bridge,host-local,loopback}
    sed -i 's/restrict_oom_score_adj = true/restrict_oom_score_adj = false/' "$root/etc/containerd/config.toml"
    sed -i /^oomScoreAdj:/d "$root/etc/kubernetes/kubelet.yaml"
    drop_in containerd oom '[Service]' OOMScoreAdjust=-999
    # On so slow a processor, the kubelet would starve the agent until its peer's timeouts expire.
    printf '%s\n' '[Slice]' CPUWeight=30 >"$root/etc/systemd/system/system.slice"
    sed -i 's/ -v 2 / --housekeeping-interval 1m /' "$root/etc/systemd/system/kubelet.service"
    preload_guest
}

# The guest would take minutes to pull chunkd's image, so its containerd does that on this machine.
preload_guest() {
    local directory=${containerds[n - 1]} work=$dir/preload image pid
    local ctr=("$directory/ctr" --address "/run/preload$n/socket" -n k8s.io)
    mkdir "$work"
    printf '%s\n' 'version = 2' 'disabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]' >"$work/config.toml"
    "$directory/containerd" --config "$work/config.toml" --root "$work/containerd" --state "/run/preload$n/state" \
        --address "/run/preload$n/socket" >>"$state/log/node$n.log" 2>&1 &
    pid=$!
    within 60 "${ctr[@]}" version || fail "containerd does not start: $(tail -n 3 "$state/log/node$n.log")"
    for image in pause:1 "chunkd:$(umoci list --layout "$state/chunkd-image" | head -n 1)"; do
        "${ctr[@]}" images pull "registry.test/$image" >/dev/null
    done
    kill $pid
    wait $pid
    mv "$work/containerd" "$root/var/lib/"
}

# Its disk is made at the first boot. Later changes to $root do not reach it.
power_on_guest() {
    # QEMU 7.2 has an error in cmpxchg16b that stops Linux 6.12. The other options save the emulator time.
    local cmdline='root=/dev/nvme0n1 rootwait rw init=/usr/lib/systemd/systemd console=ttyS0 loglevel=4 net.ifnames=0'
    cmdline+=' clearcpuid=cx16 norandmaps mitigations=off init_on_alloc=0'
    if [ ! -e "$dir/disk.img" ]; then
        own_network >"$root/etc/kubernetes/network"
        truncate -s "$K8S_DISK" "$dir/disk.img"
        mkfs.ext4 -q -m 0 -E lazy_itable_init=0 -d "$root" "$dir/disk.img"
    fi
    ip link delete "node$n" 2>/dev/null || true
    ip tuntap add "node$n" mode tap
    connect_to_switch
    (
        join_control_groups
        echo $BASHPID >"$dir/pid"
        # With -icount, a busy guest's clock counts instructions, so a busy host does not make it miss its own deadlines. That
        # clock falls behind, so it starts ahead: a new certificate must be valid. `remove` kills the child of setsid.
        exec setsid --fork --wait qemu-system-x86_64 -accel tcg -icount shift=2 -rtc "base=$(date -u -d '15 minutes' +%FT%T)" \
            -cpu Nehalem -m 2G -no-reboot -display none -monitor none \
            -serial stdio -kernel "$dir/vmlinuz" -append "$cmdline" \
            -drive "file=$dir/disk.img,format=raw,if=none,id=disk,cache=unsafe" -device nvme,drive=disk,serial=disk \
            -nic "tap,ifname=node$n,script=no,downscript=no,model=virtio-net-pci,mac=$(hardware_address)"
    ) </dev/null >>"$state/log/node$n.log" 2>&1 &
    within 600 on "$n" systemctl is-active multi-user.target || fail "node $n does not boot: $(tail -n 20 "$state/log/node$n.log")"
}
