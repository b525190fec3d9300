# shellcheck shell=bash disable=SC2154,SC2016  # check-installer has the variables; quoted commands are for the node's shell
# The scenarios of check-installer. Each begins and ends with a node that lacks chunkd.
# shellcheck disable=SC2034
scenarios=(refuses rolls_back adopts labels_namespace outlasts_chunksnap purges survives_kills_and_boots uses_node_image takes_over refuses_old_release
    takes_over_earlier keeps_link_counts stands_by removes_by_hand embeds)

file=$root/etc/containerd/config.toml cri='plugins."io.containerd.grpc.v1.cri"'
address=/run/containerd/containerd.sock

make_node() {
    # It counts starts, and /var/lib/before-start is what happens to a start with chunkd's settings.
    install /dev/stdin "$root/usr/local/bin/containerd" <<'SH'
#!/bin/sh
case $* in *config\ d* | *--version) ;; *) echo >>/var/lib/starts ;; esac
case $* in *chunkd-containerd/config.toml) [ ! -e /var/lib/before-start ] || . /var/lib/before-start ;; esac
exec /t/containerd "$@"
SH
    # Without Type=notify and without Restart=, so systemd neither awaits nor repairs anything.
    printf '%s\n' '[Unit]' StartLimitIntervalSec=0 '[Service]' ExecStart=/usr/local/bin/containerd KillMode=process \
        >"$root/etc/systemd/system/containerd.service"
    ln -s ../containerd.service "$root/etc/systemd/system/multi-user.target.wants/"
    printf '%s\n' 'snapshotter: {enabled: true}' 'gate: {agentAwayDeadline: 10m}' 'mirror: {enabled: true, registries: "*"}' >"$root/etc/pod.yaml"
    configure
    boot
    await has_plugin grpc.v1 cri
    files >"$work/files"
    : >"$work/disk/starts"
}
# configure [LINE…]: containerd's file. It collects garbage after every change, or after CHANGES of them.
configure() {
    printf '%s\n' 'version = 2' '[plugins."io.containerd.gc.v1.scheduler"]' "mutation_threshold = ${CHANGES:-1}" 'pause_threshold = 0.5' "$@" >"$file"
}
# restart [LINE…]: as an administrator would.
restart() {
    configure "$@"
    on systemctl restart containerd
    await has_plugin grpc.v1 cri
    : >"$work/disk/starts"
}
ctr() { on CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS=true /t/ctr -a $address -n k8s.io --connect-timeout "${connect:-60s}" "$@"; }
has_plugin() { ctr plugins ls | grep -E "^io.containerd.$1 +$2 .* ok *$" >/dev/null; }
is_default() { has_plugin snapshotter.v1 chunkd && on grep -qx DEFAULT=true /run/chunkd-containerd/settings; }
# label VALUE: sets the namespace's default snapshotter. An empty one removes it.
label() { ctr namespaces label k8s.io "containerd.io/defaults/snapshotter=$1"; }
has_label() { [ "$(ctr namespaces ls | sed -n 's|^k8s.io .*defaults/snapshotter=\([a-z]*\).*|\1|p')" = "$1" ]; }
is_plain() { [ "$(ctr plugins ls | awk '($2 == "cri" && $1 ~ /grpc/ || $2 == "chunkd") && $NF == "ok" { print $2 }')" = cri ]; }
# call METHOD: of containerd's API, with the request on standard input.
call() {
    on curl -sS -m 60 -D - -o /dev/null --http2-prior-knowledge --unix-socket $address --data-binary @- -H 'content-type: application/grpc' \
        -H 'containerd-namespace: k8s.io' "http://localhost/$1" | grep '^grpc-status: 0' >/dev/null
}
# The plugin is listed earlier. Until then the installer would leave the restart to the container gate.
serves_pods() { head -c 5 /dev/zero | call runtime.v1.RuntimeService/ListPodSandbox; }
has_settled() { [ "$(on systemctl list-jobs --no-legend | grep -c chunkd-settle)" = 0 ]; }
files() {
    on sh -c 'find /etc/systemd/system /etc/containerd /etc/udev /opt/chunkd /var/lib/chunkd /run/chunk* /run/systemd/system \
        /var/lib/chunkd.generation /var/lib/containerd/*chunkd /var/lib/rancher/k3s/agent/etc/containerd/*/* 2>/dev/null | sort'
}

# pod [NAME=VALUE…] COMMAND…: in a PID namespace of its own, with the node at /host and the variables of the README's command.
pod() {
    await serves_pods
    on unshare --mount --propagation slave sh -c 'mount --rbind / /host && eval "$0" && exec unshare --pid --fork --kill-child --mount-proc env "$@"' \
        "${MOUNTS:-:}" CHUNKD_CONFIG=/etc/pod.yaml CONTAINERD_DEFAULT=true "$@" >"$work/said" 2>&1
}
installs() { pod "$@" chunkgate-host install || fail "the installation failed"; }
# start_pod COMMAND…: in the background.
start_pod() {
    : >"$work/said"
    pod "$@" &
}
# leaves [NAME=VALUE…]: without the lease, which would start the removal after 20 s.
leaves() { installs LEAVING=true LEASE_SECONDS=0 "$@"; }
# end_pod: kills the installer, which is the only chunksnap from /usr/bin on this node.
end_pod() {
    on sh -c 'for process in /proc/[0-9]*; do
        case $(tr "\0" " " <$process/cmdline) in "/usr/bin/chunksnap installer "*) kill -KILL ${process#/proc/} ;; esac
    done' 2>/dev/null || true
    wait $! || true
}
said() { grep -q "$1" "$work/said" || fail "the installer did not say: $1"; }
# restarts COUNT WHEN: since the last call.
restarts() {
    [ "$(wc -l <"$work/disk/starts")" = "$1" ] || fail "$2: containerd was started $(wc -l <"$work/disk/starts") times, expected $1"
    : >"$work/disk/starts"
}
is_unchanged() { files | diff "$work/files" - || fail "$1: the node is not as it was"; }
removes() {
    on systemctl start chunkgate-remove || fail "the removal failed"
    is_plain || fail "containerd still uses chunkd"
    is_unchanged "after the removal"
    ! has_label chunkd || fail "the removal leaves the namespace's label"
    has_copies 0 || fail "the removal leaves copies of layers"
    [ -z "$(on systemctl list-units --failed --no-legend 'chunk*')" ] || fail "a unit has failed"
    ctr images ls -q | while read -r name; do ctr images rm --sync "$name" >/dev/null; done
    : >"$work/disk/starts"
}
# import COUNT [OPTION…]: registry.test/preloaded-1:1 and so on, by default on overlayfs.
import() { "$repository/cluster/kubernetes/preloaded-images" "$1" | ctr images import --snapshotter overlayfs "${@:2}" - >/dev/null; }
# remove_image NUMBER: under all its names.
remove_image() {
    ctr images ls | awk -v name="registry.test/preloaded-$1:1" '$1 == name { wanted = $3 } { names[$3] = names[$3] " " $1 }
        END { print names[wanted] }' >"$work/names"
    # shellcheck disable=SC2046  # a list of names
    ctr images rm --sync $(cat "$work/names") >/dev/null
}
# hold LEASE SNAPSHOTTER SNAPSHOT: Leases.AddResource, for which ctr has no command.
hold() {
    python3 -c 'import sys
def field(number, data): return bytes([number << 3 | 2, len(data)]) + data
lease, snapshotter, name = (word.encode() for word in sys.argv[1:])
message = field(1, lease) + field(2, field(1, name) + field(2, b"snapshots/" + snapshotter))
sys.stdout.buffer.write(len(message).to_bytes(5, "big") + message)' "$@" | call containerd.services.leases.v1.Leases/AddResource
}
unpacked() { ctr images check --snapshotter "$1" | awk '/^registry.test/ && $NF == "true"' | wc -l; }
has_unpacked() { [ "$(unpacked "$1")" = "$2" ]; }
has_snapshots() { [ "$(ctr snapshots --snapshotter "$1" ls | tail -n +2 | wc -l)" = "$2" ]; }
# discard: as discard_unpacked_layers does.
discard() { ctr content ls | awk '$NF == "-" || /uncompressed=/ { print $1 }' | while read -r blob; do ctr content rm "$blob" >/dev/null; done; }
tops() { ctr content ls | sed -n "s/.*gc.ref.snapshot.$1=\(sha256:[0-9a-f]*\).*/\1/p"; }
# tree SNAPSHOTTER LAYER
tree() {
    ctr snapshots --snapshotter "$1" prepare --target /mnt tree "$2" | on sh
    on sh -c 'cd /mnt && find . -mindepth 1 -printf "%p %y %m %U:%G %T@ %l\n" -type f -exec sha256sum {} +' | sort
    on umount /mnt
    ctr snapshots --snapshotter "$1" rm tree
}
# counts_of SNAPSHOTTER LAYER: the link counts in a new container.
counts_of() {
    ctr snapshots --snapshotter "$1" prepare --target /mnt counts "$2" | on sh
    on find /mnt ! -type d -printf '%P %n\n' | sort
    on umount /mnt
    ctr snapshots --snapshotter "$1" rm counts
}
# note_counts: of one image, while only overlayfs has it.
note_counts() {
    counted=$(tops overlayfs | sed -n 1p)
    counts_of overlayfs "$counted" >"$work/counts"
    grep -qx 'bin/busybox 1' "$work/counts" || fail "the image is not as overlayfs unpacks it"
}
# kept_counts WHEN
kept_counts() {
    local snapshotter
    for snapshotter in overlayfs chunkd; do
        counts_of $snapshotter "$counted" | diff "$work/counts" - || fail "$1: link counts have changed on $snapshotter"
    done
    has_copies 0 || fail "$1: unused copies are left"
}
has_copies() { [ "$(find "$work/disk" -name fs -prune -o '(' -name fs.copy -o -name fs.part ')' -prune -print | wc -l)" = "$1" ]; }
# has_same_files LAYER
has_same_files() {
    local found wanted
    found=$(tree chunkd "$1") wanted=$(tree overlayfs "$1")
    if [[ $found != *layer-5* ]] || [ "$found" != "$wanted" ]; then fail "$1 has other files on chunksnap than on overlayfs"; fi
}

refuses() {
    local selinux='mount -t tmpfs tmpfs /host/sys/fs && mkdir /host/sys/fs/selinux && echo 1 >/host/sys/fs/selinux/enforce' default
    restart "[$cri]" 'enable_selinux = true'
    for default in true false; do
        if MOUNTS=$selinux pod CONTAINERD_DEFAULT=$default chunkgate-host install || [ $? != 1 ]; then fail "SELinux was not refused"; fi
        said 'SELinux is enforcing.*Nothing was changed'
    done
    MOUNTS=${selinux/echo 1/echo 0} pod chunkgate-host plan || fail "permissive SELinux was refused"
    restart
    MOUNTS=$selinux pod chunkgate-host plan || fail "SELinux was refused although containerd does not use it"
    for option in ro:read-only noexec:noexec; do
        if MOUNTS="mount -t tmpfs -o ${option%:*} tmpfs /host/opt" pod chunkgate-host install; then fail "$option was accepted"; fi
        said "/opt is.*${option#*:}.*gate.hostDir.*Nothing was changed"
    done
    pod chunkgate-host plan -o json
    jq -e '.outcome == "done" and ([.steps[] | select(.action == "restart" and .subject == "containerd")] | length) == 1' "$work/said" >/dev/null ||
        fail "the plan does not restart containerd once"
    is_unchanged "after refusals and plans"
    restarts 0 "on a refused node"
}

# is_rejected WHEN [NAME=VALUE…]: the first attempt restarts containerd twice, and the second not at all.
is_rejected() {
    for expected in 2 0; do
        if pod "${@:2}" chunkgate-host install; then fail "$1: the installer succeeded"; fi
        said 'did not accept.*delete that file'
        await has_settled
        restarts $expected "$1"
        is_plain || fail "$1: containerd was left without its CRI"
    done
}

rolls_back() {
    echo 'echo "no such luck" >&2; exit 1' >"$work/disk/before-start"
    is_rejected "containerd exits"
    grep -q 'no such luck' "$root/opt/chunkd/containerd-rejected" || fail "containerd's log was not kept"
    [ ! -e "$root/etc/systemd/system/containerd.service.d" ] || fail "the rejected settings stay for the next boot"
    # Other values are tried.
    echo "sed -i 's/default_runtime_name = .*/default_runtime_name = \"absent\"/' \"\$2\"" >"$work/disk/before-start"
    is_rejected "the CRI does not load" SNAPSHOTTER_SOCKET=/run/chunkd/other.sock
    rm "$work/disk/before-start"
    installs
    restarts 1 "settings that work"
    [ ! -e "$root/opt/chunkd/containerd-rejected" ] || fail "an earlier rejection is still recorded"

    leaves CONTAINERD_DEFAULT=false
    restarts 1 "returning to overlayfs"
    printf '%s\n' '[Unit]' RefuseManualStop=yes >"$root/etc/systemd/system/containerd.service.d/refuse.conf"
    if pod CONTAINERD_DEFAULT=false chunkgate-host install; then fail "a failed restart counts as success"; fi
    said 'did not restart without chunkd'
    rm -r "$root/etc/systemd/system/containerd.service.d"
    on systemctl daemon-reload
    removes
}

adopts() {
    local top start
    restart "[$cri]" 'sandbox_image = "registry.test/preloaded-1:1"' "[$cri.registry.mirrors.\"docker.io\"]" 'endpoint = ["https://cache.test"]'
    import "${IMAGES:-12}"
    discard
    on mkdir /run/chunkd-doctor /run/indexers /run/chunkd-chart
    on sh -c 'echo distrust KEY >/run/chunkd-chart/distrusted-keys'
    # A pull is under way.
    ctr leases create --id 123456789-pull >/dev/null
    installs
    said 'waiting to restart containerd: an image is being pulled'
    start_pod chunkgate-host supervise
    await grep -q 'waiting to restart containerd' "$work/said"
    restarts 0 "during a pull"
    start=$(date +%s%N)
    ctr leases rm 123456789-pull >/dev/null
    await grep -q 'making .* images' "$work/said"
    # One image is removed meanwhile.
    remove_image 2
    await on test ! -e /opt/chunkd/containerd-trial
    echo "check-installer: the switch with ${IMAGES:-12} images took $((($(date +%s%N) - start) / 1000000)) ms"
    on test ! -e /run/chunkd-doctor/installed || fail "the node is announced without the indexers' CA"
    on sh -c 'echo CERTIFICATE >/run/indexers/ca.crt'
    await on test -e /run/chunkd-doctor/installed
    grep -q CERTIFICATE "$root/opt/chunkd/indexers.pem" || fail "the gate lacks the indexers' CA"
    grep -qx 'distrust KEY' "$root/opt/chunkd/indexers.pem" || fail "the gate lacks the distrusted keys"
    end_pod
    on rm -r /run/chunkd-doctor /run/indexers /run/chunkd-chart
    restarts 1 "the first installation"
    is_default || fail "chunkd is not the default"
    ! on grep -q cache.test /run/chunkd-containerd/config.toml || fail "the inline mirror was not dropped"
    grep -q cache.test "$root/opt/chunkd/certs.d/docker.io/hosts.toml" || fail "the inline mirror was lost"
    has_unpacked chunkd $((${IMAGES:-12} - 1)) || fail "$(unpacked chunkd) images were adopted"
    # The images share their first layer.
    for snapshotter in chunkd overlayfs; do await has_snapshots $snapshotter $((${IMAGES:-12} * 4 - 3)); done
    for top in $(tops chunkd | sed -n 1,2p); do has_same_files "$top"; done

    # Images that only chunksnap has: that of the sandbox gets to overlayfs, and the other is forgotten.
    ctr images ls -q | while read -r name; do ctr images rm --sync "$name" >/dev/null; done
    import 2 --local --snapshotter chunkd
    discard
    installs
    has_unpacked overlayfs 1 || fail "the sandbox image is not on overlayfs"
    has_same_files "$(tops overlayfs)"
    restarts 0 "a second installation"
    leaves
    [ "$(ctr images ls -q | grep registry.test)" = registry.test/preloaded-1:1 ] || fail "the wrong images were forgotten"
    removes
    restart
}

# Clients that name no snapshotter get chunkd while it is the default, unless the operator has chosen another.
labels_namespace() {
    installs
    await has_settled
    import 1 --local --snapshotter chunkd
    discard
    ctr containers create registry.test/preloaded-1:1 unnamed || fail "a client that names no snapshotter fails"
    ctr containers rm unnamed
    ctr namespaces label k8s.io owner=operator
    label ''
    installs
    has_label chunkd || fail "the pod does not restore the label"
    label native
    installs
    leaves
    has_label native || fail "the operator's label was changed"
    label ''
    installs
    has_label chunkd || fail "the switch does not set the label"
    removes
    [[ $(ctr namespaces ls) = *owner=operator* ]] || fail "another label of the namespace was lost"
}

lists_image() {
    head -c 5 /dev/zero | on curl -sS -m 60 --http2-prior-knowledge --unix-socket $address --data-binary @- \
        -H 'content-type: application/grpc' http://localhost/runtime.v1.ImageService/ListImages | grep -a registry.test/preloaded-1:1 >/dev/null
}
signal_chunksnap() { on systemctl kill --kill-who=main -s "$1" chunksnap; }
# starts_beside_stall WHERE: containerd waits for a stalled chunksnap, but not forever, and keeps its images in both cases.
starts_beside_stall() {
    local since=@$EPOCHSECONDS
    : >"$work/disk/starts"
    signal_chunksnap STOP
    on systemctl restart --no-block containerd
    # containerd alone would have started, and given up on chunksnap, by then.
    sleep 4
    restarts 0 "$1, while chunksnap is stalled"
    signal_chunksnap CONT
    await lists_image
    await has_settled
    ! on journalctl --since "$since" -o cat -u containerd | grep 'whether image is unpacked' || fail "$1: the CRI has skipped images"
    signal_chunksnap STOP
    on systemctl restart containerd
    await lists_image
    signal_chunksnap CONT
    await has_settled
    restarts 2 "$1, after two stalls"
    on journalctl --since "$since" -o cat -u containerd | grep 'chunksnap has not answered' >/dev/null || fail "$1: the time limit is not logged"
}
awaits_chunksnap() {
    import 1
    installs
    await has_settled
    starts_beside_stall "on Kubernetes"
    removes
}

# A chunksnap that is away for a moment is no reason to restart containerd again, for the pod or for the node's own unit.
outlasts_chunksnap() {
    local installer
    for installer in settler pod; do
        if [ $installer = settler ]; then
            installs
            await has_settled
            restarts 1 "the installation"
        fi
        import 20
        if [ $installer = pod ]; then start_pod chunkgate-host install; else on systemctl restart --no-block containerd; fi
        # As soon as one image is there, and for longer than an adoption pauses between its passes.
        on timeout 120 sh -c 'until ls /var/lib/chunkd/gate/snapshots/*/fs/layer-5 >/dev/null 2>&1; do sleep 0.01; done
            systemctl stop chunksnap && sleep 8 && systemctl start chunksnap' || fail "the $installer adopts nothing"
        [ $installer != pod ] || wait $! || fail "the installation failed"
        await has_settled
        restarts 1 "chunksnap was away during the $installer's adoption"
        if ! is_default || ! has_unpacked chunkd 20; then fail "the $installer did not finish the adoption"; fi
        removes
    done
    awaits_chunksnap
}

# containerd's garbage collector leaves a link to a collected snapshot in its parent, which then refuses to be removed.
purges() {
    local holder top base
    # Only on request, so that the collector neither hides nor repairs anything.
    CHANGES=1000000 restart 'deletion_threshold = 1000000'
    for holder in image lease label; do
        import 2
        installs
        await has_settled
        remove_image 1
        # The images share their first layer.
        top=$(tops chunkd) base=$(ctr snapshots --snapshotter chunkd ls | awk 'NF == 2 { print $1 }')
        case $holder in
        lease)
            ctr leases create --id foreign >/dev/null
            for snapshotter in chunkd overlayfs; do hold foreign $snapshotter "$base"; done
            ;;
        label) ctr snapshots --snapshotter chunkd label "$base" containerd.io/gc.root=pinned >/dev/null ;;
        esac
        if [ $holder != image ]; then
            remove_image 2
            has_snapshots chunkd 1 || fail "the $holder does not hold the first layer"
        fi
        removes
        if [ $holder = lease ]; then
            has_snapshots overlayfs 1 || fail "the lease has lost its snapshot of overlayfs"
            ctr leases rm --sync foreign >/dev/null || fail "the lease is gone"
        fi
    done
    # A snapshot that was left in containerd's database would be taken for a layer that chunksnap has.
    import 2
    installs
    has_same_files "$top"
    removes
    restart
}

survives_kills_and_boots() {
    import 2
    # The installer is killed while containerd starts: the node undoes settings that fail, and completes the others.
    for ending in 'exit 1' :; do
        echo "touch /var/lib/starting; until [ -e /var/lib/killed ]; do sleep 0.1; done; $ending" >"$work/disk/before-start"
        rm -f "$work"/disk/{starting,killed} "$root/opt/chunkd/containerd-rejected"
        start_pod chunkgate-host install
        await test -e "$work/disk/starting"
        end_pod
        touch "$work/disk/killed"
        await test ! -e "$root/opt/chunkd/containerd-trial"
        await has_settled
        [ "$ending" = : ] || is_plain || fail "containerd stays down without the pod"
    done
    restarts 3 "two interrupted installations"
    if ! is_default || ! has_unpacked chunkd 2; then fail "the node did not complete the installation"; fi

    # At a boot, containerd fails with settings that it can parse.
    echo 'exit 1' >"$work/disk/before-start"
    power_off
    boot
    await is_plain
    await has_settled
    rm "$work/disk/before-start"
    installs
    is_default || fail "the pod does not set up containerd again"

    # chunksnap crashes.
    power_off
    printf '#!/bin/sh\nkill -SEGV $$\n' >"$root/opt/chunkd/bin/chunksnap"
    boot
    await is_plain
    installs
    is_default || fail "the pod does not repair chunksnap"
    removes
}

uses_node_image() {
    import 2
    discard
    note_counts
    mkdir -p "$root/etc/containerd/certs.d/own.test"
    on unshare --mount sh -c 'mount --rbind / /host && chunkgate-host prepare-image' >"$work/said" 2>&1 || fail "prepare-image failed"
    restarts 0 "in a node image's build"
    power_off
    # The node's configuration is written at its first boot.
    configure "[$cri.registry]" 'config_path = "/etc/containerd/certs.d"'
    boot
    await is_default
    await has_settled
    has_unpacked chunkd 2 || fail "the node image's images were not adopted"
    kept_counts "a node image"
    on test -d /opt/chunkd/certs.d/own.test || fail "without the chart, containerd lacks the node's hosts"
    ! on systemctl is-active --quiet chunkgate-remove.timer || fail "without the chart, the node has a lease"
    on systemctl show -P MainPID chunkgate chunksnap chunkwatch >"$work/pids"
    installs
    [ "$(cat "$work/said")" = 'chunkgate-host: chunkgate is running on this node' ] || fail "the chart's values differ from the image's"
    on systemctl show -P MainPID chunkgate chunksnap chunkwatch | diff "$work/pids" - || fail "the chart restarted a unit"
    restarts 1 "a boot and the chart"
    if [ -L "$root/opt/chunkd/certs.d" ] || [ -n "$(ls "$root/etc/containerd/certs.d/own.test")" ]; then fail "the node's hosts were changed"; fi
    rm -r "$root/etc/containerd/certs.d"
    removes
    restart
}

# has_declined SINCE
has_declined() { on journalctl -o cat --since "@$1" | grep 'a pod has renewed the lease' >/dev/null; }
# The timer has found the lease renewed. That must not hold up an administrator.
removes_by_hand() {
    local began=$EPOCHSECONDS
    installs LEASE_SECONDS=30
    on touch -d '1 hour' /run/chunkgate-host/lease
    await has_declined "$began"
    is_default || fail "the timer has ignored the lease"
    removes
}

# Not a test: writes what this release installs on a node with two images to ARCHIVE. See Tests/Releases/README.md.
records() {
    BUSYBOX=/dev/null import 2
    discard
    installs
    await has_settled
    on systemctl stop containerd chunkwatch chunksnap
    # Without any program, and without the CAs of this machine.
    on sh -c 'cd / && tar --xattrs --xattrs-include="*" --numeric-owner --sort=name --sparse --one-file-system -cJ \
        --exclude=opt/chunkd/bin/chunkgate --exclude=opt/chunkd/bin/chunksnap --exclude=ca-certificates.crt \
        opt/chunkd var/lib/chunkd var/lib/containerd etc/udev/rules.d/*chunkd* $(find etc/systemd/system -path "*chunk*" -prune)' >"${ARCHIVE:?}"
}
# A node boots with the files of a release, as in the middle of an upgrade. Today's installer takes them over.
archives=("$repository"/Tests/Releases/*/installed.tar.xz)
takes_over() { take_over "${archives[-1]}"; }
takes_over_earlier() { take_over "${archives[@]::${#archives[@]}-1}"; }
take_over() {
    local archive program top
    for archive in "$@"; do
        on systemctl stop containerd
        rm -r "$work/disk/containerd"
        on tar -C / --xattrs --xattrs-include='*' --numeric-owner -xpJ <"$archive"
        # One more byte makes them another release.
        for program in chunkgate chunksnap; do { cat "$programs/$program" && echo; } | install /dev/stdin "$root/opt/chunkd/bin/$program"; done
        power_off
        : >"$work/disk/starts"
        boot
        await is_default
        await has_settled
        on systemctl is-active --quiet chunkwatch || fail "$archive: the watchdog does not run"
        has_unpacked chunkd 2 || fail "$archive: the adopted images are gone"
        installs
        cmp "$programs/chunksnap" "$root/opt/chunkd/bin/chunksnap" || fail "$archive: the programs were not replaced"
        restarts 1 "$archive: a boot and an upgrade"
        is_default || fail "$archive: containerd has lost chunkd"
        has_label chunkd || fail "$archive: the namespace lacks its label"
        for top in $(tops chunkd); do has_same_files "$top"; done
        removes
    done
}

gate_pid() { on systemctl show -P MainPID chunkgate; }
# pretend VERSION: the installed chunkgate is of that release, whatever runs.
pretend() {
    printf '#!/bin/sh\necho chunkgate %s\n' "$1" | install /dev/stdin "$root/opt/chunkd/bin/earlier"
    mv "$root/opt/chunkd/bin/earlier" "$root/opt/chunkd/bin/chunkgate"
}
refuses_old_release() {
    local gate
    import 1
    installs
    await has_settled
    gate=$(gate_pid)
    mount_root chunkd
    pretend "$("$repository/scripts/version" previous)"
    installs
    [ "$(gate_pid)" = "$gate" ] || fail "an upgrade from the previous release replaces the supervisor"
    pretend 0.4.0
    ! pod chunkgate-host install || fail "an old release is upgraded under a container"
    said "chunkd 0.4.0 is running"
    grep -q 0.4.0 "$root/opt/chunkd/bin/chunkgate" || fail "a refused upgrade replaces chunkgate"
    on systemctl is-active --quiet chunksnap || fail "a refused upgrade stops chunksnap"
    remove_root chunkd
    installs
    [ "$(gate_pid)" != "$gate" ] || fail "the old chunkgate still runs on a drained node"
    is_default || fail "containerd has lost chunkd"
    removes
}

# A stand-in of k3s: its unit's program writes containerd's configuration, and runs containerd as a child.
embeds() {
    local data=/var/lib/rancher/k3s
    mkdir -p "$work/disk/rancher/k3s"/{data/v1/bin,agent/etc/containerd}
    cp "$containerd/containerd" "$work/disk/rancher/k3s/data/v1/bin/"
    ln -s v1 "$work/disk/rancher/k3s/data/current"
    address=/run/k3s/containerd/containerd.sock
    cat >"$root/etc/k3s.toml" <<TOML
version = ${version/1.7/2}
imports = ["$data/agent/etc/containerd/config-v3.toml.d/*.toml"]
root = "$data/agent/containerd"
state = "/run/k3s/containerd"
[grpc]
address = "$address"
[plugins."io.containerd.cri.v1.images"]
snapshotter = "overlayfs"
disable_snapshot_annotations = true
use_local_image_pull = true
TOML
    sed -i 's/^version = 2\..*/version = 3/' "$root/etc/k3s.toml"
    printf '%s\n' '[Service]' "ExecStart=/bin/sh -c 'echo >>/var/lib/starts; cp /etc/k3s.toml $data/agent/etc/containerd/config.toml; \
setpriv --pdeathsig KILL $data/data/v1/bin/containerd -c $data/agent/etc/containerd/config.toml; exit 1'" KillMode=process \
        >"$root/etc/systemd/system/k3s-agent.service"
    on systemctl start k3s-agent
    await has_plugin grpc.v1 cri
    files >"$work/files"
    : >"$work/disk/starts"
    if [ "$version" = 1.7 ]; then
        if pod chunkgate-host install; then fail "k3s with containerd 1.7 was accepted"; fi
        said 'upgrade k3s or RKE2.*Nothing was changed'
        is_unchanged "a refused k3s"
        return 0
    fi
    import 2
    installs
    restarts 1 "k3s"
    if ! is_default || ! has_unpacked chunkd 2; then fail "k3s does not use chunkd"; fi
    for line in "snapshotter = 'chunkd'" 'disable_snapshot_annotations = false' "config_path = '/opt/chunkd/certs.d'"; do
        on grep -qF "$line" /run/chunkd-containerd/config.toml || fail "k3s's containerd lacks $line"
    done
    installs
    restarts 0 "a second installation on k3s"
    # A service may write a hosts file meanwhile.
    await on rm -rf /opt/chunkd
    on systemctl restart k3s-agent
    await is_plain
    installs
    is_default || fail "the pod does not repair k3s after the loss of the programs"
    removes
}

# A verifier that is installed later must run. From containerd 2.2 on, that takes a restart, since the CRI has left the transfer service.
runs_verifiers() {
    local count=0 derived=/run/chunkd-containerd/config.toml
    installs
    start_pod chunkgate-host supervise
    await on systemctl is-active chunkgate-remove.timer
    restarts 1 "the installation"
    if on grep -qx 'use_local_image_pull = true' $derived; then count=1; fi
    on install -D /bin/true /opt/containerd/image-verifier/bin/verify
    await on sh -c "grep -x 'use_local_image_pull = false' $derived && test ! -e /opt/chunkd/containerd-trial"
    end_pod
    installs
    restarts $count "a new verifier"
    is_default || fail "chunkd is not the default"
    on rm -r /opt/containerd/image-verifier
    removes
}

# A killed pod is replaced by the standby agent, which gives way to the next pod.
stands_by() {
    local list=$root/usr/share/chunkd/agent-files losses=/var/lib/chunkd/agent/losses
    on sh -c 'cd / && sha256sum usr/bin/chunkd $(ldd usr/bin/chunkd | grep -o "/[^ ]*" | sed "s|^/lib|/usr/lib|; s|^/||")' >"$list"
    install -D "$root/etc/pod.yaml" "$root/etc/chunkd/config.yaml"
    installs
    start_pod chunkgate-host supervise
    await on systemctl is-active chunkd-standby-monitor
    end_pod
    on touch $losses
    await on sh -c 'chunkctl version | grep "chunkgate connected"'
    [ "$(on grep -cP '^(Uid:(\t64710){4}|CapBnd:\t0+)$' "/proc/$(on systemctl show -P MainPID chunkd-standby)/status")" = 2 ] ||
        fail "the standby agent has privileges"
    installs
    ! on systemctl is-active --quiet chunkd-standby || fail "the standby agent does not give way"
    on rm $losses || fail "the standby agent has taken the pod's reports of losses"

    on systemctl start chunkd-standby
    removes
    rm -r "$list" "$root/etc/chunkd"
}
