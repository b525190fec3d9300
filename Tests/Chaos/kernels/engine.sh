# shellcheck shell=sh disable=SC2154  # variables of node.sh and expected.sh
# The faults that every engine must survive on every kernel. The image has the files 1 to 6. The first steps must know
# which of them are still absent, so they download on demand. The others have the default settings.

tried=

# try_setting SETTING: a new node with this gate.engine. The faults run once for each engine that results.
try_setting() {
    engine=$(engine_for "$1")
    step "gate.engine $1 gives $engine"
    configure_on_demand "gate: {engine: $1}"
    start
    mount_image
    check_mount "$engine" /mnt
    check_reports "$engine"
    result "gate.engine $1 gives $engine, kernel defect $defect"
    compare 6 || fail "a file cannot be read"
    case $tried in
    *" $engine"*) unmount_image ;;
    *)
        tried="$tried $engine"
        try_killed_readers
        try_outage
        [ "$engine" = fanotify ] || try_losing_the_gate
        compare || fail "the image is not read correctly"
        unmount_image
        reset

        configure "gate: {engine: $1}"
        start
        try_hydration
        try_complete_image
        try_removal
        try_long_read
        reset

        try_container_files "$1"
        ;;
    esac
    reset
}

try_without_erofs() {
    step "EROFS is taken out of the kernel"
    rmmod erofs || fail "EROFS is still in use"
    find /lib/modules -name 'erofs.ko*' -exec rm {} +
    # shellcheck disable=SC2034  # for engine_for
    has_erofs=
    try_setting auto
}

try_killed_readers() {
    step "readers are killed on a cold cache, by SIGKILL and by the OOM killer"
    end_readers "$engine, incomplete image" kill $((KILLS - KILLS / 2)) /mnt 3 4
    end_readers "$engine, memory pressure" starve $((KILLS / 10 + 1)) /mnt 3 4
}

try_outage() {
    step "registry outage: a waiting reader is killed, and another waits while the worker and chunkd are killed"
    begin_outage
    block_reader 1
    patient=$reader
    compare 6 || fail "a reader that waits holds up another, whose bytes are here"
    block_reader 2
    # The other reader has waited longer and must succeed, so no deadline can be what ends this one.
    began=$(date +%s)
    kill -9 "$reader"
    until_true 60 "a waiting reader cannot be killed" has_ended "$reader"
    took=$(($(date +%s) - began))
    before=$(worker)
    kill -9 "$before" "$agent"
    until_true 60 "no worker after SIGKILL" is_replaced "$before"
    start_agent
    end_outage
    until_true 180 "a reader still waits after the outage" has_ended "$patient"
    wait "$patient" || fail "the reader that waited did not get its bytes"
    bounded reader compare /mnt 2 || fail "the killed reader's file is not read correctly"
    result "$engine, outage: a killed reader ended within $((took + 1)) s, and the other got its bytes"
}

try_losing_the_gate() {
    step "all of chunkd is killed: reads fail, and succeed when it is back"
    kill_all
    ! bounded cat /mnt/5 >/dev/null 2>&1 || fail "a file was read that is not here"
    start
    if [ "$engine" != loop ]; then
        unmount_image
        mount_image
    fi
    compare 5 || fail "a file cannot be read after all was killed"
}

try_hydration() {
    step "default settings: readers are killed while the image is downloaded, and it becomes complete"
    mount_image
    end_readers "$engine, default settings" kill $((KILLS / 4 + 1)) /mnt 3 4
    until_true 120 "the image does not become complete" is_complete
}
is_complete() { chunkctl images -o json | tr -d ' \n' | grep '"graduated":true'; }

try_complete_image() {
    step "a program runs in a container's file system, and readers of the complete image are killed there"
    mount_overlay
    bounded chroot /merged /busybox true || fail "a program of the image does not run"
    compare || fail "the image is not read correctly"
    end_readers "$engine, complete image" kill $((KILLS / 2)) /merged 3 4
    # In a subshell: process 1 gets SIGCHLD for every orphan, and a signal interrupts the copy-up.
    (echo more >>/merged/small/LICENSE) || fail "a file of the image cannot be changed"
    umount /merged

    [ "$engine" = loop ] || return 0
    step "all of chunkd is killed: the image is complete, and can be read"
    kill_all
    compare || fail "a complete image needs chunkgate"
    start
}

try_removal() {
    step "the image is unmounted, removed, mounted and read again"
    unmount_image
    bounded chunkctl gc >/dev/null || fail "the image is not removed"
    [ -z "$(losetup -a)" ] || fail "loop devices are left: $(losetup -a)"
    mount_image
    compare 1 small/LICENSE || fail "the image is not read correctly after it was removed"
    unmount_image
}

try_long_read() {
    step "a long read fails in part, since the registry has a corrupt chunk"
    mount_image damaged
    # What chunkgate's --read-ahead 4MiB does. With the default, no request is long enough to be split.
    for device in /sys/class/bdi/erofs-* /sys/class/bdi/7:* /sys/class/bdi/0:*; do
        [ ! -e "$device" ] || echo 4096 >"$device/read_ahead_kb"
    done
    outcome=$(bounded reader compare /mnt long)
    [ $? = 2 ] || flaw "$engine, long read: expected an error, found: ${outcome:-success}"
    result "$engine, long read: $outcome"
    unmount_image
}
