# shellcheck shell=bash
# What the scenarios share. Sourcing it continues the script inside the test cluster.
# No pipefail: `grep -q` ends its pipeline early.
set -eu
# shellcheck source=cluster/kubernetes/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"
enter "$@"
# shellcheck source=cluster/kubernetes/images.sh
. "$here/images.sh"
cd "$repository"
trap 'echo "FAILED: ${BASH_SOURCE[0]##*/}, line $LINENO: $BASH_COMMAND" >&2' ERR

# at_most VALUE LIMIT WHAT
at_most() {
    awk "BEGIN { exit !($1 <= $2) }" || fail "$3: $1, expected at most $2"
    echo "$3: $1"
}

# throttle HOST RATE|off [BURST]: limits the TCP traffic from registry.test or private.test to all nodes together.
throttle() {
    local class=2 rate=$2 burst=${3:-16kb}
    if [ "$1" = private.test ]; then class=3; fi
    if [ "$rate" = off ]; then rate=100gbit burst=16mb; fi
    tc qdisc show dev switch | grep -q htb || tc qdisc add dev switch root handle 1: htb
    if ! tc class show dev switch | grep -q "htb 1:$class "; then
        tc class add dev switch parent 1: classid 1:$class htb rate 100gbit burst 16mb cburst 16mb quantum 65536
        tc filter add dev switch parent 1: protocol ip pref 4 u32 match ip src "$(address $class 4)" match ip protocol 6 0xff flowid 1:$class
        tc filter add dev switch parent 1: protocol ipv6 pref 6 u32 match ip6 src "$(address $class 6)" match ip6 protocol 6 0xff flowid 1:$class
    fi
    tc qdisc replace dev switch parent 1:$class handle $class: tbf rate "$rate" burst "$burst" latency 100ms
}

# ------------------------------------------------------------------------------------------------------------ the chart
# documented WORDS [OPTION…]: runs the first command of docs/install/kubernetes.md, or of PAGE, that begins so, for this cluster's registry.
documented() {
    local command page=${PAGE:-docs/install/kubernetes.md}
    command=$(sed -e ':a' -e '/\\$/{N;s/\\\n//;ba' -e '}' "$page" | grep -m 1 "^$1") || fail "$page has no command $1"
    command=${command%%#*}
    eval "${command//registry.example/registry.test}" '"${@:2}"'
}
# documented_block HEADING NUMBER PAGE: prints that code block of a section of the page, for this cluster's registry.
documented_block() {
    awk -v heading="$1" -v wanted="$2" '/^##/ { inside = index($0, "# " heading) } inside && /^```/ { fences++; next }
        inside && fences == 2 * wanted - 1 { gsub(/registry.example/, "registry.test"); print; found = 1 } END { exit !found }' \
        "$3" || fail "$3 has no block $2 under $1"
}
rolled_out() { PAGE='' documented 'kubectl -n chunkd rollout status' --timeout=300s >/dev/null || fail "the DaemonSet does not roll out"; }
# upgrade HELM-OPTION…: keeps the other values.
upgrade() {
    documented 'helm upgrade' "$@" >/dev/null
    rolled_out
    installed
}
# installed: every node is as the values ask. An agent can be ready earlier, while containerd's restart waits for a pull.
installed() {
    local n
    for n in "${nodes[@]}"; do within 180 is_installed "$n" || fail "the installation does not finish: $(installer_said "$n" .)"; done
}
is_installed() { kubectl -n chunkd exec "$(agent_pod "$1")" -c gate -- test -e /run/chunkd-doctor/installed; }
agent_pod() { kubectl -n chunkd get pod -l app.kubernetes.io/name=chunkd --field-selector "spec.nodeName=node$1" -o name | head -n 1; }
# agent NODE ARGUMENT…: chunkctl in that node's agent.
agent() { kubectl -n chunkd exec "$(agent_pod "$1")" -- chunkctl "${@:2}"; }
# metrics NODE
metrics() {
    local host
    host=$(kubectl -n chunkd get pod -l app.kubernetes.io/name=chunkd --field-selector "spec.nodeName=node$1" -o 'jsonpath={.items[0].status.podIP}')
    if [[ $host = *:* ]]; then host="[$host]"; fi
    curl -sf --max-time 10 "http://$host:4711/metrics"
}
# metric NODE SERIES
metric() { metrics "$1" | awk -v name="$2" '$1 == name { printf "%d\n", $2; found = 1 } END { exit !found }'; }
sees_all() { [ "$(metric "$1" 'chunkd_cluster_members{state="alive"}')" = "${#nodes[@]}" ]; }
cluster_forms() {
    local n
    for n in "${nodes[@]}"; do within 180 sees_all "$n" || fail "node $n does not see the others: $(agent "$n" peers)"; done
}
engine_metric() { metrics "$1" | grep '^chunkd_engine_info{.* 1$'; }
# runs_its_engine NODE. On a kernel that rules out the engine, the scenarios go on and the run counts as skipped.
runs_its_engine() {
    local wanted found
    wanted=$(engine_of "$1")
    [ -n "$wanted" ] || return 0
    # An agent that has just started reads chunkgate's counters a few seconds later.
    within 30 engine_metric "$1" >/dev/null || fail "node $1 reports no engine"
    found=$(engine_metric "$1")
    [[ $found != *"engine=\"$wanted\""* ]] || return 0
    case $wanted in
    fanotify) kernel_is_before 6.14 || [[ $found != *'defect="none"'* ]] ;;
    fuse) kernel_is_before 6.12 || [[ $found = *'_reads"'* ]] ;;
    *) false ;;
    esac || fail "node $1 does not run the engine $wanted: $found"
    echo "Linux $(uname -r) does not allow the engine $wanted: $found" >>"$state/skipped"
}
kernel_is_before() { ! printf '%s\n' "$1" "$(uname -r)" | sort --check=quiet --version-sort; }
# settled: peers and indexer are there.
settled() {
    cluster_forms
    kubectl -n chunkd rollout status deployment/chunkd-indexer --timeout=180s >/dev/null
}
nothing_restarted() {
    local names
    names=$(kubectl -n chunkd get pod -o json | jq -r '.items[] | .metadata.name as $pod | .status |
        (.initContainerStatuses[]?, .containerStatuses[]?) | select(.restartCount > 0) | "\($pod)/\(.name)"')
    [ -z "$names" ] || fail "containers of the chart were restarted: $names"
}
# containerd_restarts NODE: since its boot. k3s and RKE2 write containerd's log to a file.
containerd_restarts() {
    on "$1" sh -c 'journalctl -b -o cat; cat /var/lib/rancher/*/agent/containerd/containerd.log 2>/dev/null' |
        awk '/msg="starting containerd"/ { starts++ } END { print starts - 1 }'
}
# signal_agent NODE SIGNAL [CONTAINER]
signal_agent() {
    local container
    container=$(kubectl -n chunkd get "$(agent_pod "$1")" -o "jsonpath={.status.containerStatuses[?(@.name=='${3:-agent}')].containerID}")
    on "$1" ctr -n k8s.io tasks kill -s "$2" "${container#*//}"
}
# installer_said NODE PATTERN
installer_said() {
    local pod container
    pod=$(agent_pod "$1")
    for container in install gate; do kubectl -n chunkd logs "$pod" -c $container 2>/dev/null || true; done | grep "$2"
}
is_indexed() { kubectl -n chunkd logs deployment/chunkd-indexer -c indexer | grep '"index created"' | grep -qF "$1@"; }
indexed() { within 120 is_indexed "$1" || fail "$1 is not indexed"; }
# spared_the_registry NODE IMAGE BYTES-BEFORE WHAT: apart from the chunks for which that node's peer was late.
spared_the_registry() {
    local found hedged
    found=$(copies "$2" "$3")
    if awk "BEGIN { exit !($found > 0.02) }"; then
        hedged=$(agent "$1" spans -o json | python3 Tests/Rig/hedges.py "$2")
        echo "$4, including up to $hedged bytes of hedged requests: $found"
        found=$(copies "$2" $(($3 + hedged)))
    fi
    at_most "$found" 0.02 "$4"
}
# is_partial NODE IMAGE: mounted, and not all of it is on the node. Node $holder may know it only by its digest.
is_partial() {
    agent "$1" images -o json | jq -e --arg name "$2" --argjson holds $(($1 == ${holder:-0})) 'any(.images[]; .mounted and
        any(.references[]; . == $name + ":1" or ($holds == 1 and startswith($name + "@"))) and
        any(.blobs[]; .residentChunks < .chunks))' >/dev/null
}
is_completing() { kubectl -n chunkd logs "$(agent_pod "$1")" -c gate | grep -q 'completing image'; }
# completes_before_leaving NODE IMAGE: an uninstall is waiting for the rest of this image.
completes_before_leaving() {
    if ! within 240 is_completing "$1" || ! within 120 is_partial "$1" "$2"; then fail "node $1 is not completing $2"; fi
    kubectl -n chunkd exec "$(agent_pod "$1")" -c gate -- test ! -e /tmp/left || fail "node $1 leaves with an incomplete image"
}

# ----------------------------------------------------------------------------------------------------------------- pods
# pod NAME NODE IMAGE [MORE OF THE SPEC] [MORE OF THE CONTAINER]. ANNOTATIONS may have the pod's.
pod() {
    kubectl create -f - >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {test: pod}, annotations: {${ANNOTATIONS:-}}}
spec:
  nodeSelector: {kubernetes.io/hostname: node$2}
  tolerations: [{key: nvidia.com/gpu, operator: Exists}]
  terminationGracePeriodSeconds: 2
  automountServiceAccountToken: false
  ${4:-}
  containers:
    - name: app
      image: "$3${VERSION:-:1}"
      imagePullPolicy: ${PULL_POLICY:-IfNotPresent}
      ${5:-}
YAML
}
# volume_pod NAME NODE [VOLUME ATTRIBUTES SECRET]…: mounts each CSI volume at /VOLUME. SECRET may be empty.
volume_pod() {
    local name=$1 node=$2 volumes='' mounts='' access
    shift 2
    while [ $# -gt 0 ]; do
        access=
        if [ -n "$3" ]; then access=", nodePublishSecretRef: {name: $3}"; fi
        volumes+="{name: $1, csi: {driver: csi.chunkd.dev, readOnly: true, volumeAttributes: {$2}$access}},"
        mounts+="{name: $1, mountPath: /$1},"
        shift 3
    done
    pod "$name" "$node" registry.test/pause "volumes: [$volumes]" "volumeMounts: [$mounts]"
}
# shellcheck disable=SC2034  # for the scenarios
secret='imagePullSecrets: [{name: private}]' hub=https://registry.test:8443 hub_token=hf_test
# FailedMount is a busy kubelet that waits for its cache of ConfigMaps, and ChunkdSlowReads a throttled registry.
# EXPECTED may name one more reason to leave out.
warnings() {
    kubectl get events --field-selector "involvedObject.name=$1,type=Warning,reason!=FailedMount,reason!=ChunkdSlowReads${EXPECTED:+,reason!=$EXPECTED}" \
        -o 'jsonpath={range .items[*]}{.message}{"\n"}{end}'
}
ready() { kubectl wait --for=condition=Ready "pod/$1" --timeout=180s >/dev/null || fail "pod $1 does not start: $(warnings "$1")"; }
# running NAME…: each started at its first attempt.
running() {
    local name
    for name in "$@"; do
        ready "$name"
        [ -z "$(warnings "$name")" ] || fail "pod $name started only after: $(warnings "$name")"
    done
}
has_warning() { warnings "$1" | grep -q "$2"; }
remove_pods() { kubectl delete pod "$@" --timeout=120s >/dev/null; }
snapshotter_of() {
    if kubectl exec "$1" -- cat /proc/self/mounts | grep -q '^overlay / .*upperdir=[^,]*/gate/snapshots/'; then echo chunkd; else echo overlayfs; fi
}
is_mounted_lazily() { kubectl exec "$1" -- cat /proc/self/mounts | grep -qE '^overlay / .*lowerdir=[^,:]*/gate/(images|lower)/'; }

# has_files POD IMAGE [DIRECTORY]: every file of the image has the bytes of its source.
has_files() {
    local layer
    for layer in "$(source_of "$2")"/*/; do (cd "$layer" && find . -type f -exec sha256sum {} +); done |
        kubectl exec -i "$1" -- sh -c "cd ${3:-/} && sha256sum -c -s" || fail "pod $1 does not have the files of $2"
}

# seed IMAGE MEGABYTES NODE [MORE OF THE SPEC]: a new image, which that node has pulled and the cluster has indexed.
seed() {
    image "$1" "$2"
    pod "seed-${1##*/}" "$3" "$1" "${4:-}"
    running "seed-${1##*/}"
    indexed "$1"
}

# withdraw IMAGE NODE: ends the pod of `seed`, so that the cluster has the image's index and only the registry its data.
withdraw() {
    remove_pods "seed-${1##*/}"
    drop_image "$2" "$1"
}
# background RATE|none: limits the background downloads of the running agents. A throttled registry would also keep an image
# incomplete, but its pull would wait for most of the data.
background() {
    local pod
    for pod in $(kubectl -n chunkd get pod -l app.kubernetes.io/name=chunkd --field-selector status.phase=Running -o name); do
        kubectl -n chunkd exec "$pod" -- chunkctl limits --prefetch "$1" >/dev/null || echo "$pod keeps its limit"
    done
}
# slow_background: background downloads take 20 s per megabyte, until `hold` or `background none`. An image of 40 MB then
# stays incomplete for longer than `running` waits for its pods, which a busy kubelet can delay by minutes.
slow_background() { background 50KiB/s; }
# slow_image IMAGE MEGABYTES NODE [MORE OF THE SPEC]: a withdrawn image, with slow background downloads. Its pods start at once.
slow_image() {
    seed "$@"
    withdraw "$1" "$3"
    slow_background
}
# pull_and_throttle IMAGE RATE SPEC NODE…: follows `slow_image`, for pods whose reads have to be slow too.
pull_and_throttle() {
    local n names=()
    for n in "${@:4}"; do
        names+=("puller-$n")
        pod "puller-$n" "$n" "$1" "$3"
    done
    running "${names[@]}"
    remove_pods "${names[@]}"
    throttle "${1%%/*}" "$2"
    background none
}
# hold HOST [POD…]: slows it down to two megabytes per minute, so that images stay incomplete while nothing reads them.
# A pod is Ready before its shell is loaded, and ignores SIGTERM until then. So these pods first get their shell.
hold() {
    local name
    for name in "${@:2}"; do
        kubectl exec "$name" -- dd if=/bin/busybox of=/dev/null bs=1M status=none
        within 60 is_asleep "$name" || fail "the program of pod $name does not start"
    done
    throttle "$1" 256kbit
    background none
}
is_asleep() { kubectl exec "$1" -- cat /proc/1/task/1/children | grep -q .; }

# reader NAME NODE IMAGE [MORE OF THE SPEC] [MORE OF THE CONTAINER]: reads /data/big from its end, and logs the hash of each megabyte.
reader() {
    local pieces
    pieces=$(($(stat -c %s "$(source_of "$3")/top/data/big") / 1000000))
    pod "$1" "$2" "$3" "${4:-}" "command: [sh, -c, 'trap exit TERM; i=$pieces; while [ \$i -gt 0 ]; do i=\$((i - 1)); \
dd if=/data/big bs=1000000 skip=\$i count=1 status=none | sha256sum; done; echo end; sleep 100000 & wait']
      ${5:-}"
}
# finish NAME IMAGE: waits for the reader, and compares all that it has read with the source.
finish() {
    within 180 sh -c "kubectl logs $1 | grep -qx end" || fail "reader $1 does not finish"
    diff <(kubectl logs "$1") <(split -b 1000000 --filter=sha256sum "$(source_of "$2")/top/data/big" | tac && echo end) ||
        fail "reader $1 got errors or wrong bytes"
}

# What an installation may change on a node, apart from containerd's and the kubelet's own data.
node_files() {
    on "$1" sh -c 'find /etc/containerd /etc/systemd/system /opt/chunkd /var/lib/chunkd /run/chunk* \
        /var/lib/containerd/*chunkd 2>/dev/null | sort; find /etc/containerd -type f -exec cat {} +; pgrep -a "^(containerd|chunk.*)$" | cut -d " " -f 2-'
}

is_as_before() { node_files "$1" | diff "$state/node$1/files" -; }
# The empty directories that are created for the volumes of a pod, even on a node that refuses chunkd.
remove_mount_points() { on "$1" rm -df /run/chunkd /var/lib/chunkd{/agent,} /opt/chunkd{/node/blobs,/node/ingest,/node,}; }

has_image() { agent "$1" images -o json | jq -e --arg name "$2:1" 'any(.images[].references[]; . == $name)' >/dev/null; }
lacks_image() { agent "$1" version >/dev/null && ! has_image "$@"; }
# remove_image NODE IMAGE: from containerd, under all its names.
remove_image() {
    # shellcheck disable=SC2016  # for the node's shell
    on "$1" sh -c 'digest=$(ctr -n k8s.io images ls "name==$0:1" | awk "NR == 2 { print \$3 }")
        ctr -n k8s.io images rm --sync $(ctr -n k8s.io images ls -q "target.digest==$digest")' "$2" >/dev/null
}
# drop_image NODE IMAGE: and waits until chunkd has removed it too.
drop_image() {
    remove_image "$1" "$2"
    within 60 lacks_image "$1" "$2" || fail "node $1 keeps $2"
}

# preload NODE COUNT: the images registry.test/preloaded-1 and so on, unpacked by overlayfs. No registry has them.
preload() {
    "$here/preloaded-images" "$2" | on "$1" ctr -n k8s.io images import --snapshotter overlayfs - >/dev/null 2>&1 ||
        fail "node $1 cannot import images"
}
# has_adopted NODE COUNT
has_adopted() {
    local count
    count=$(on "$1" ctr -n k8s.io images check --snapshotter chunkd 2>/dev/null | grep -c '^registry.test/preloaded-.* true *$') || true
    [ "$count" = "$2" ] || fail "chunksnap on node $1 has $count of $2 preloaded images"
}
