# shellcheck shell=sh
# What the scenarios do with the guest's node. scripts/try-kernel sets RELEASE, KILLS and QUICK.

step() { printf '[%3ss] %s\n' "$(cut -d. -f1 /proc/uptime)" "$*"; }
# A line of the summary.
result() { echo "RESULT $*"; }
# A failure after which the run goes on, to show whether it leads to wrong bytes.
flaw() { echo "WRONG: $*" | tee -a /t/flaws; }
fail() {
    for log in /t/*.log; do printf -- '--- %s\n%s\n' "$log" "$(tail -n 25 "$log")"; done
    printf -- '--- kernel\n%s\n' "$(dmesg | tail -n 15)"
    echo "FAILED: $*"
    poweroff -f
}
# until_true SECONDS WHAT COMMAND…
until_true() {
    deadline=$(($(date +%s) + $1)) what=$2
    shift 2
    until "$@" >/dev/null 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || fail "$what"
        sleep 0.3
    done
}
# Whatever is wrong, nothing waits for ever. The emulator may be slow.
bounded() { timeout 180 "$@"; }

# ---------------------------------------------------------------------------------------------------------- processes
start_registry() {
    docker-registry serve /t/registry.yml >/t/registry.log 2>&1 &
    registry=$!
    until_true 120 "the registry does not answer" wget -q -O /dev/null http://127.0.0.1:5000/v2/
}

# configure [LINE…]: default settings, but for these lines.
configure() { printf '%s\n' 'registries: {"localhost:5000": {plainHTTP: true}}' "$@" >/etc/chunkd/config.yaml; }
# The same, and only what is read is downloaded, so that the scenario decides which data is absent.
configure_on_demand() { configure "$(cat /t/on-demand.yaml)" 'readAhead.windowMax: 0' 'trace.replay: false' "$@"; }

start() {
    start_gate
    start_agent
}
# start_gate [OPTION…]
# shellcheck disable=SC2120  # another file passes options
start_gate() {
    # The guest has no systemd. With the variable, `auto` depends only on the kernel.
    # shellcheck disable=SC2046  # options are words
    CHUNKGATE_DESCRIPTOR_STORE=1 chunkgate $(chunkctl gate-options) "$@" >>/t/gate.log 2>&1 &
    gate=$!
}
start_agent() {
    # The wait below must not find what an earlier one has said.
    : >/t/agent.log
    chunkd >>/t/agent.log 2>&1 &
    agent=$!
    until_true 120 "chunkd does not reach chunkgate" grep "synchronized with chunkgate" /t/agent.log
}
has_ended() { [ ! -e "/proc/$1" ] || grep -q '^State:.Z' "/proc/$1/status"; }
stop() {
    kill "$gate" "$agent"
    until_true 60 "chunkgate does not end when no image is in use" has_ended "$gate"
    wait "$gate" || fail "chunkgate ends with an error"
    wait "$agent"
}
# Leaves the node as it was before its first start.
reset() {
    stop
    rm -rf /var/lib/chunkd/* /run/chunkd
    : >/t/gate.log
}
# chunkgate's worker: the child of its keeper.
worker() { tr -d ' ' <"/proc/$gate/task/$gate/children"; }
is_replaced() { [ -n "$(worker)" ] && [ "$(worker)" != "$1" ]; }
kill_all() {
    kill -9 "$gate" "$(worker)" "$agent"
    wait "$gate" "$agent" 2>/dev/null
}

# ------------------------------------------------------------------------------------------------------------ reports
metrics() { wget -q -O - http://127.0.0.1:4711/metrics; }
# metric NAME: its value, or 0.
metric() { metrics | awk -v name="$1" '$1 == name {value = $2} END {printf "%d\n", value}'; }
blocked_reads() { chunkctl stat -o json | tr -d ' \n' | sed 's/.*"blockedReaders":\([0-9]*\).*/\1/'; }
are_more_blocked() { [ "$(blocked_reads)" -gt "$1" ]; }
# doctor: writes /t/doctor.log, and fails if a check does.
doctor() { chunkctl doctor >/t/doctor.log; }

# ------------------------------------------------------------------------------------------------------------- images
# mount_image [NAME [PLACE]]
mount_image() { bounded chunkctl mount "localhost:5000/try/${1:-tree}:1" "${2:-/mnt}" || fail "the image is not mounted"; }
unmount_image() { bounded chunkctl umount "${1:-/mnt}" || fail "the image is not unmounted"; }
# mounted_as [PLACE]: `files` (file-backed EROFS), `loop` or `tree`, as the kernel reports it.
mounted_as() {
    awk -v place="${1:-/mnt}" '$5 == place {print / - fuse/ ? "tree" : $3 ~ /^7:/ ? "loop" : "files"}' /proc/self/mountinfo
}
# A container's root file system on /mnt, at /merged.
mount_overlay() {
    mkdir -p /var/lib/chunkd/upper /var/lib/chunkd/work
    mount -t overlay -o lowerdir=/mnt,upperdir=/var/lib/chunkd/upper,workdir=/var/lib/chunkd/work overlay /merged || fail "no overlay"
}
forget_pages() { echo 3 >/proc/sys/vm/drop_caches; }
# compare [FILE…]: reads these files of /mnt, or all, from the disk and not from memory.
compare() {
    forget_pages
    # shellcheck disable=SC2046  # a list of names
    [ $# -gt 0 ] || set -- $(cat /t/files)
    bounded reader compare /mnt "$@"
}
# end_readers WHAT kill|starve COUNT MOUNT FILE…
end_readers() {
    label=$1
    shift
    outcome=$(timeout $((180 + $2 * 5)) reader "$@") || flaw "$label: $outcome"
    result "$label: $outcome"
}

# ------------------------------------------------------------------------------------------------------------ outages
begin_outage() { kill -STOP "$registry"; }
end_outage() { kill -CONT "$registry"; }
# block_reader FILE: starts a reader of an absent file, as $reader, and returns when it waits.
block_reader() {
    blocked=$(blocked_reads)
    reader compare /mnt "$1" &
    # shellcheck disable=SC2034  # for the caller
    reader=$!
    until_true 60 "no reader waits for $1" are_more_blocked "$blocked"
}
