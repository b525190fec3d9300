# shellcheck shell=bash disable=SC2154,SC2016  # check-installer has the variables; quoted commands are for the node's shell
# The scenarios of check-installer about the node's disks, for the long tier.

boots() {
    boot
    await is_default
    await has_settled
}
# works COUNT WHEN: that many images are on chunksnap, each with its own files.
works() {
    local top
    is_default || fail "$2: containerd has lost chunkd"
    has_label chunkd || fail "$2: the namespace lacks its label"
    has_unpacked chunkd "$1" || fail "$2: chunksnap has $(unpacked chunkd) of $1 images"
    for top in $(tops chunkd); do has_same_files "$top"; done
}
reported() { on grep -q "$1" /var/lib/chunkd/agent/losses || fail "no report says: $1"; }
# back_up NAME: of a node that is off.
back_up() { mkdir "$work/$1" && cp -a "$work"/disk/{chunkd,containerd} "$root/opt/chunkd/node/generation" "$work/$1/"; }
# restore BACKUP:PATH…: the backup `lost` has nothing.
restore() {
    local part
    for part in "$@"; do
        rm -rf --one-file-system "${work:?}/disk/${part#*:}"
        [ "${part%:*}" = lost ] || cp -a "$work/${part/://}" "$work/disk/${part#*:}"
    done
}

heals() {
    local parts count report
    import 1
    installs
    power_off
    back_up old
    boots
    import 2
    discard
    installs
    ctr leases create --id foreign >/dev/null
    ctr containers create --snapshotter chunkd registry.test/preloaded-2:1 ended
    hold foreign chunkd "$(ctr snapshots --snapshotter chunkd info ended | jq -r .Parent)"
    ctr snapshots --snapshotter chunkd mounts /mnt ended | on sh
    on sh -c 'echo written >/mnt/result && umount /mnt'
    on test ! -e /var/lib/chunkd/agent/losses || fail "a loss is reported after a plain boot"
    power_off
    back_up new
    # Another history, in which the same numbers are other layers.
    restore lost:chunkd lost:containerd
    boots
    BUSYBOX=/dev/null import 3
    installs
    power_off
    back_up other
    while IFS='|' read -r -u 3 parts count report; do
        power_off
        # shellcheck disable=SC2086  # a list
        restore new:chunkd new:containerd $parts
        cp "$work/new/generation" "$root/opt/chunkd/node/"
        cp "$work/new/generation" "$work/disk/chunkd.generation"
        boots
        works "$count" "$parts"
        reported "$report"
        [[ $parts = *gate* || $parts = lost:chunkd ]] || [ -n "$(find "$work/disk/chunkd/gate" -path '*/fs/result')" ] ||
            fail "$parts: a container's file was deleted"
        ! compgen -G "$work/disk/chunkd/snapshotter/*damaged*" || fail "$parts: the ledger still counts as damaged"
        rm "$work/disk/chunkd/agent/losses"
        import 2
        installs
        works 2 "$parts, with the pod"
        on test ! -e /var/lib/chunkd/agent/losses || fail "$parts: the loss is reported twice"
    done 3<<'CASES'
lost:chunkd|2|ledger was lost, the gate's data was lost, the agent's directory was lost
lost:chunkd/snapshotter|2|ledger was lost
old:chunkd/snapshotter|2|^the snapshot ledger is an older copy.dropped
lost:chunkd/gate|2|gate's data was lost
old:chunkd/gate lost:chunkd/agent|2|gate's data is an older copy, the agent's directory was lost
other:chunkd/gate|2|snapshots of 2 images and 1 containers
old:containerd|1|root is an older copy
lost:containerd|0|root was lost
CASES
    power_off
    restore old:chunkd old:containerd
    cp "$work/old/generation" "$root/opt/chunkd/node/"
    boots
    works 1 "all parts from one backup"
    reported "root is an older copy.*the program directory is an older copy"
    power_off
    restore new:chunkd new:containerd lost:chunkd/gate
    cp "$work/new/generation" "$work/disk/chunkd.generation"
    rm -r "$root/opt/chunkd"
    boot
    await is_plain
    installs
    works 2 "without the programs"
    reported "gate's data was lost, the program directory was lost"
    power_off
    restore lost:chunkd lost:containerd
    rm -r "$root/opt/chunkd"
    boot
    await is_plain
    import 2
    installs
    works 2 "without any part"
    reported "root was lost.*the program directory was lost"
    rm -r "$work"/{old,new,other}
    removes
}

has_repaired() {
    [ "$(on systemctl show -P ExecMainCode chunkd-repair)" != 0 ] && [ "$(on systemctl show -P ActiveState chunkd-repair)" = inactive ]
}
has_event() { on chunkctl events | grep "state lost.*$1"; }
# A host that is set up as in docs/install/host.md. It stays one, so this scenario comes last.
heals_host() {
    local unit part
    for unit in "$repository"/packaging/systemd/*.service; do
        sed s,/usr/local/,/usr/,g "$unit" | on tee "/etc/systemd/system/${unit##*/}" >/dev/null
    done
    sed s,/usr/local/,/usr/,g "$repository/packaging/systemd/containerd.conf" |
        install -D -m 644 /dev/stdin "$root/usr/lib/systemd/system/containerd.service.d/chunksnap.conf"
    on systemd-sysusers - <"$repository/packaging/systemd/chunkd.sysusers"
    on tee /usr/lib/tmpfiles.d/chunkd.conf <"$repository/packaging/systemd/chunkd.tmpfiles" >/dev/null
    import 1
    on sh -ec 'mkdir -p /etc/chunkd; echo "snapshotter: {enabled: true}" >/etc/chunkd/config.yaml; cd /root
        chunksnap installer config dump containerd >node.toml
        printf "%s\n" SOCKET=/run/chunkd/snapshotter.sock STATE_DIR=/var/lib/chunkd HOSTS_DIR= CLASS=false DEFAULT=true >settings
        chunksnap installer config derive node.toml ./settings >/etc/containerd/config.toml
        systemctl enable --quiet chunkgate chunkd chunksnap'
    # The file as release 0.6.0 has derived it.
    on sed -i -e "1c# Derived by chunkd at each start of containerd. Change the node's own configuration, not this file." \
        -e '/timeout.shim.load/s/5s/20s/' /etc/containerd/config.toml
    on grep -q 'shim.load.*20s' /etc/containerd/config.toml || fail "the file lacks the longer wait for shims"
    power_off
    boot
    await has_repaired
    on containerd config dump | grep 'shim.load.*[^0-9]5s' >/dev/null || fail "the host keeps the longer wait for shims"
    import 1 --snapshotter chunkd
    discard
    ! has_event '' || fail "a loss is reported on a new host"
    for part in snapshotter:ledger "gate:gate's data"; do
        power_off
        restore "lost:chunkd/${part%:*}"
        boot
        await has_repaired
        has_unpacked chunkd 1 || fail "$part: the image is not on chunksnap"
        has_same_files "$(tops chunkd)"
        await has_event "${part#*:} was lost"
        ! has_event 'program directory' || fail "$part: a host has no program directory to lose"
    done
    starts_beside_stall "on a host"
}

# shares_data DIRECTORY: its adopted files are reflinks.
shares_data() {
    local path
    while read -r path; do
        [[ $(filefrag -v "$path") =~ shared|inline ]] || fail "$path was copied"
    done < <(find "$1" -type f '(' -name layer-5 -o -name busybox ')')
}
is_linked() { [ "$(on readlink /var/lib/chunkd)" = "$1/chunkd-state" ] || fail "the state is not in $1"; }
follows_containerd() {
    # As by a boot script, of which systemd knows nothing.
    local mount='mount --bind /var/lib/data /var/lib/containerd'
    on sh -ec "systemctl stop containerd; mkdir -m 700 /var/lib/data; mkdir -p /var/lib/chunkd/agent; $mount"
    restart
    import 2
    note_counts
    installs
    is_linked /var/lib/containerd
    works 2 "a bind mount"
    kept_counts "a bind mount"
    power_off
    rm "$work/disk/chunkd"
    boots
    is_linked /var/lib/containerd
    on sh -ec "systemctl stop containerd; $mount"
    restart
    await has_settled
    works 2 "a disk that is mounted late"
    removes
    ! compgen -G "$work/disk/data/*chunkd*" || fail "the removal leaves files in containerd's root"

    on sh -ec 'systemctl stop containerd; umount /var/lib/containerd; cd /var/lib; rm -r containerd data
        mkdir -m 700 data; mount --bind data data; mkdir data/root; ln -s data/root containerd'
    restart
    import 1
    installs
    is_linked /var/lib/data/root
    works 1 "a link"
    removes

    on sed -i '1i root = "/var/lib/data/other"' /etc/containerd/config.toml
    on sh -ec 'systemctl reset-failed containerd; systemctl restart containerd'
    await is_plain
    import 1
    installs
    is_linked /var/lib/data/other
    works 1 "another root"
    removes
    on sh -ec 'systemctl stop containerd; cd /var/lib; umount data; rm -r containerd data'
    restart
}

spares_small_disk() {
    local small=/var/lib/small
    local values=({CHUNKD_,}"STATE_DIR=$small/chunkd")
    on sh -ec "mkdir $small; mount -t tmpfs -o size=64m tmpfs $small; [ -e /dev/fuse ] || mknod -m 666 /dev/fuse c 10 229"
    head -c 56M /dev/zero >"$work/large"
    BUSYBOX=$work/large import 1
    if pod "${values[@]}" chunkgate-host install; then fail "images that do not fit were accepted"; fi
    said 'less than 20% of the disk free.*chunkd.stateDir.*Nothing was changed'
    remove_image 1
    import 2
    installs "${values[@]}"
    works 2 "another file system"
    remove_image 1
    BUSYBOX=$work/large import 1
    installs "${values[@]}"
    said '1 images were not adopted.*less than 20%'
    on CHUNKD_CONFIG=/etc/pod.yaml "${values[0]}" chunkctl doctor >"$work/said" 2>&1 || true
    said 'warn *state disk'
    removes
    on umount $small
}

# mount_root SNAPSHOTTER: mounts a container's root file system at /run/root-SNAPSHOTTER.
mount_root() {
    on mkdir "/run/root-$1"
    ctr snapshots --snapshotter "$1" prepare --target "/run/root-$1" root "$(tops "$1")" | on sh
}
link_counts() { on find "/run/root-$1" ! -type d -printf '%P %n\n' | sort; }
remove_root() { on sh -ec "umount /run/root-$1; rmdir /run/root-$1" && ctr snapshots --snapshotter "$1" rm root; }
# leave_free PERCENT: of containerd's disk.
leave_free() {
    local disk=$work/disk/containerd
    sync -f "$disk"
    fallocate -l "$(df -B 1 --output=size,avail "$disk" | awk -v kept="$1" 'NR == 2 { printf "%.0f", $2 - $1 * kept / 100 }')" "$disk/ballast"
}
# Neither a full disk, nor a late image, nor the loss of the adopted layers changes link counts on ext4.
keeps_link_counts() {
    local counted
    import 1
    discard
    note_counts
    leave_free 18
    installs
    counts_of overlayfs "$counted" | diff "$work/counts" - || fail "link counts have changed on a full disk"
    said 'less than 20% of the disk free'
    said 'stays on overlayfs'
    restarts 0 "without room"
    rm "$work/disk/containerd/ballast"
    installs
    await has_settled
    kept_counts "with room"

    import 2
    discard
    counted=$(tops overlayfs | grep -vx "$counted")
    restart
    await has_settled
    kept_counts "an image without an advance copy"

    power_off
    restore lost:chunkd/gate
    leave_free 18
    boot
    await is_plain
    await has_settled
    counts_of overlayfs "$counted" | diff "$work/counts" - || fail "link counts have changed after a loss"
    rm "$work/disk/containerd/ballast"
    installs
    await has_settled
    works 2 "after a loss on a full disk"
    kept_counts "after a loss on a full disk"
    removes
}

# The switch waits for copies that outlast the container install, and for an image that arrives meanwhile.
awaits_copies() {
    import 1
    note_counts
    printf '%s\n' '#!/bin/sh' 'while [ -e /var/lib/held ]; do touch /var/lib/copying; sleep 0.1; done' 'exec /usr/bin/cp.real "$@"' |
        on sh -ec 'mv /usr/bin/cp /usr/bin/cp.real; cat >/usr/bin/cp; chmod +x /usr/bin/cp; touch /var/lib/held'
    installs
    said 'waiting to restart containerd: the layers of overlayfs are being copied'
    rm "$work/disk/copying"
    start_pod chunkgate-host supervise
    await test -e "$work/disk/copying"
    await grep -q 'are being copied' "$work/said"
    import 2
    discard
    restarts 0 "during the copy"
    rm "$work/disk/held"
    await has_unpacked chunkd 2
    await has_settled
    end_pod
    said 'copying 4 layers'
    for counted in $(tops overlayfs); do kept_counts "a slow copy"; done
    on mv /usr/bin/cp.real /usr/bin/cp
    removes
}

# mark_pulled NUMBER: gives an image the label of a pull.
mark_pulled() {
    ctr content label "$(ctr images ls "name==registry.test/preloaded-$1:1" | awk 'NR == 2 { print $3 }')" \
        "containerd.io/distribution.source.registry.test=preloaded-$1" >/dev/null
}
lists() { [ "$(ctr images ls -q | sed -n 's|^registry.test/preloaded-\(.*\):1|\1|p' | xargs)" = "$1" ] || fail "$2"; }
has_no_links() { [ -z "$(find "$work/disk/containerd" -path '*/fs/*' -type f -links +1)" ] || fail "$1: files have hard links"; }
# Images without their layers do not fit while a container uses chunkd. Those of a registry are left to the kubelet, and the
# others return the node to overlayfs.
lacks_room() {
    local table=$cri.containerd
    power_off
    truncate -s 1G "$work/ext4"
    mkfs.ext4 -q "$work/ext4"
    mount -o loop "$work/ext4" "$work/disk/containerd"
    boot
    await is_plain
    # containerd 2.1 does not migrate this setting from the table of 1.7.
    [ "$version" = 1.7 ] || table='plugins."io.containerd.cri.v1.images"'
    restart "[$table]" 'discard_unpacked_layers = true'
    import 1
    installs
    await has_settled
    mount_root chunkd
    import 4
    discard
    mark_pulled 2
    mark_pulled 3
    ctr images label registry.test/preloaded-3:1 io.cri-containerd.pinned=pinned >/dev/null
    leave_free 18
    : >"$work/disk/starts"
    installs
    has_no_links "as the default"
    said 'removed the records of 1 images.*less than 20% of the disk free'
    said 'returns to overlayfs'
    said 'stays on overlayfs'
    await has_settled
    installs
    restarts 1 "without room"
    if is_default || ! has_label ''; then fail "chunkd is still the default"; fi
    lists '1 3 4' "not only the image of a registry was removed"
    has_unpacked overlayfs 3 || fail "overlayfs lacks an image"
    on test -e /run/root-chunkd/layer-5 || fail "the container has lost its files"
    remove_root chunkd

    rm "$work/disk/containerd/ballast"
    installs
    await has_settled
    works 3 "with room"
    has_no_links "with room"
    removes
    configure
    power_off
    umount "$work/disk/containerd"
    boot
    await is_plain
    : >"$work/disk/starts"
}

# Layers whose files are hard links to those of overlayfs stay usable, and their removal spares the originals.
keeps_linked_layers() {
    local adopted original
    import 1
    discard
    installs
    await has_settled
    power_off
    adopted=$(find "$work/disk/chunkd/gate/snapshots" -path '*/fs/bin/busybox')
    original=$(find "$work"/disk/containerd/*overlayfs -path '*/fs/bin/busybox')
    ln -f "$original" "$adopted"
    touch -r "${original%/*}" "${adopted%/*}"
    boots
    installs
    works 1 "linked layers"
    leaves
    on systemctl start chunkgate-remove
    cmp "$original" /bin/busybox || fail "the removal has damaged a layer of overlayfs"
    remove_image 1
    is_unchanged "after the removal"
    : >"$work/disk/starts"
}

# With reflinks or copies, link counts stay as they were, in a container from before the installation and in a new one.
clones() {
    local kind before snapshotter
    for kind in ext4 xfs btrfs; do
        power_off
        rm -f "$work/$kind"
        truncate -s 1G "$work/$kind"
        "mkfs.$kind" -q "$work/$kind" >/dev/null
        mount -o loop "$work/$kind" "$work/disk/containerd"
        boot
        await is_plain
        import 1
        discard
        mount_root overlayfs
        before=$(link_counts overlayfs)
        [[ $before = *'bin/busybox 1'* ]] || fail "$kind: the image is not mounted"
        if [ $kind = ext4 ]; then
            ctr leases create --id 123456789-pull >/dev/null
            installs
            if ! is_plain || ! has_copies 5; then fail "the layers were not copied before the switch"; fi
            ctr leases rm 123456789-pull >/dev/null
        fi
        installs
        await has_settled
        is_linked /var/lib/containerd
        works 1 $kind
        [ $kind = ext4 ] || shares_data "$work/disk/containerd/chunkd-state"
        mount_root chunkd
        for snapshotter in overlayfs chunkd; do
            [ "$(link_counts $snapshotter)" = "$before" ] || fail "$kind: link counts have changed on $snapshotter"
            on umount /run/root-$snapshotter
            ctr snapshots --snapshotter $snapshotter rm root
        done
        removes
        power_off
        umount "$work/disk/containerd"
    done
    boot
    await is_plain
    : >"$work/disk/starts"
}
