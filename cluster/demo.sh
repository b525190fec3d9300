#!/usr/bin/env bash
# Starts an unchanged OCI image on three nodes: lazily from the registry on the first, from peers on the others. Each node is
# a network namespace with its own containerd, chunkgate, chunksnap and chunkd; the registry has TLS and a password.
#
# `make demo` runs it. It needs root and Linux 5.12; where nothing can be mounted, it runs demo-image instead.
# CHUNKD_PROGRAMS names a directory of built programs. All files are in a temporary directory under /var/tmp
# (CHUNKD_DEMO_DIR), which is removed at the end, also after a failure or Ctrl-C.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=cluster/lib.sh
. cluster/lib.sh

# ------------------------------------------------------------------------------------------------- output and cleanup
step_number=0
started_at=$(date +%s)
step() {
    step_number=$((step_number + 1))
    printf '\n%2d. %s   [%ss]\n' "$step_number" "$*" "$(($(date +%s) - started_at))"
}
show() { sed 's/^/      /'; }
mib() { awk -v bytes="$1" 'BEGIN { printf "%.1f MiB", bytes / 1048576 }'; }

work=
cleanup() {
    local status=$?
    trap - EXIT
    trap '' INT TERM
    case $status in 0 | 130 | 143) ;; *) show_logs ;; esac
    if [ -n "$work" ]; then
        CHUNKD_CLUSTER_DIR=$CLUSTER cluster/down
        rm -rf --one-file-system "$work"
    fi
    exit "$status"
}
show_logs() {
    for log in "$CLUSTER"/registry.log "$CLUSTER"/n[0-9]*/{gate,agent,snapshotter,containerd}.log; do
        [ -s "$log" ] || continue
        printf '\n--- last lines of %s\n' "${log#"$CLUSTER/"}" >&2
        tail -n 10 "$log" >&2
    done
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

# number NODE FILTER: a value from the node's statistics.
number() { control "$1" stat -o json | jq "$2"; }
# fetched NODE SOURCE: bytes of chunks that the node downloaded from `peer` or `registry`.
fetched() { number "$1" "[.sources[] | select(.source | startswith(\"$2\")) | .bytes] | add // 0"; }
# served NODE: bytes of blobs that the registry sent to the node, according to its own access log.
served() {
    awk -v address="$(node_address "$1")" \
        '$1 == address && $6 == "\"GET" && $7 ~ "^/v2/demo/app/blobs/" && ($9 == 200 || $9 == 206) { sum += $10 }
         END { printf "%.0f\n", sum }' "$CLUSTER/registry.log"
}
# The registry logs a response after its last byte, so the log can lag behind the node.
log_is_current() { [ "$(served "$1")" -ge "$(fetched "$1" registry)" ]; }
registry_digest() {
    in_namespace "$PREFIX-reg" skopeo inspect --authfile "$work/auth.json" --cert-dir "$work/certs" \
        --format '{{.Digest}}' "docker://$image"
}

# ---------------------------------------------------------------------------------------------------------- containers
byte() { printf '%b' "\\x$(printf %02x "$1")"; }
# field NUMBER TEXT: a protobuf string or message of fewer than 128 bytes.
field() { byte $(($1 << 3 | 2)) && byte ${#2} && printf %s "$2"; }
# pull NODE: the CRI call PullImage, as the kubelet makes it. Debian has no crictl, and `ctr pull` bypasses snapshotters.
pull() {
    local request answer
    request=$(field 1 "$(field 1 "$image")" && field 2 "$(field 1 "$REGISTRY_USER" && field 2 "$password")")
    answer=$({ printf '\0\0\0\0' && byte ${#request} && printf %s "$request"; } |
        curl -sS -m 120 --http2-prior-knowledge --unix-socket "$(containerd_directory "$1")/containerd.sock" \
            -o /dev/null -D - -H 'content-type: application/grpc' -H 'te: trailers' --data-binary @- \
            http://containerd/runtime.v1.ImageService/PullImage)
    grep -qi '^grpc-status: 0' <<<"$answer" || fail "containerd on node $1 could not pull $image: $answer"
}
# run NODE NAME [COMMAND…]: runs a container of the image to its end.
run() {
    timeout 300 cluster/containerd ctr "$1" run --rm --snapshotter chunkd "$image" "demo-$$-$1-$2" "${@:3}" </dev/null
}
check_files() {
    run "$1" check /bin/busybox sha256sum -c -s /SHA256SUMS || fail "files on node $1 differ from their source"
    say "node $1: all $files files match their source"
}

# -------------------------------------------------------------------------------------------------------- requirements
# Checked before anything is installed or built.
parent=${CHUNKD_DEMO_DIR:-/var/tmp}
reason=$(cannot_mount "$parent")
if [ -n "$reason" ]; then
    echo "demo: cannot mount images on this machine: $reason. Showing how to read an image without a mount instead."
    trap - EXIT
    exec cluster/demo-image
fi
[ ! -e "$CURRENT" ] || fail "a cluster is running on this machine; stop it: CHUNKD_CLUSTER_DIR=$(<"$CURRENT") cluster/down"

scripts/install-deps demo
build_programs chunkd chunksnap chunkgate chunkctl
forget_settings
work=$(mktemp -d "$parent/chunkd-demo-XXXXXX")
chmod 755 "$work"
CLUSTER=$work/cluster
image=$REGISTRY/demo/app:1

step "Start a registry and three nodes, each with containerd and chunkd"
echo 'snapshotter: {enabled: true}' >"$work/settings.yaml"
CHUNKD_CLUSTER_DIR=$CLUSTER CHUNKD_PROGRAMS=$PROGRAMS CHUNKD_REGISTRY_TLS=1 CHUNKD_SETTINGS=$work/settings.yaml cluster/up 3
for node in 1 2 3; do cluster/containerd start "$node" chunkd; done
say "The nodes have no systemd. CHUNKGATE_DESCRIPTOR_STORE=1 lets them use the engine that they would choose with it."
password=$(<"$CLUSTER/registry-tls/password")
mkdir "$work/certs"
cp "$CLUSTER/registry-tls/ca.crt" "$work/certs/"
in_namespace "$PREFIX-reg" skopeo login --authfile "$work/auth.json" --cert-dir "$work/certs" \
    --username "$REGISTRY_USER" --password-stdin "$REGISTRY" <<<"$password" >/dev/null

step "Build a plain OCI image with umoci and push it with skopeo; chunkd is not involved"
mkdir -p "$work"/{base/bin,app/data}
cp /bin/busybox "$work/base/bin/"
cp -r Sources docs "$work/app/"
head -c 67108864 /dev/urandom >"$work/app/data/weights"
for layer in base app; do (cd "$work/$layer" && find . -type f -exec sha256sum {} +); done >"$work/SHA256SUMS"
files=$(wc -l <"$work/SHA256SUMS")
mv "$work/SHA256SUMS" "$work/app/"
umoci init --layout "$work/oci"
umoci new --image "$work/oci:1"
for layer in base app; do umoci insert --image "$work/oci:1" "$work/$layer" /; done
umoci config --image "$work/oci:1" --config.cmd /bin/busybox --config.cmd echo --config.cmd "hello from the container"
in_namespace "$PREFIX-reg" skopeo copy --quiet --insecure-policy --authfile "$work/auth.json" \
    --dest-cert-dir "$work/certs" "oci:$work/oci:1" "docker://$image"
size=$(skopeo inspect --raw "oci:$work/oci:1" | jq '[.layers[].size] | add')
digest=$(registry_digest)
say "$image: $files files in two gzip layers, $(mib "$size")"

step "Attach a lazy index: chunkctl image index $image"
"$PROGRAMS/chunkctl" pki issue "$CLUSTER/pki" pipeline --indexer --out "$work/signer" >/dev/null
# From the registry's address, so that this download is not counted for a node.
in_namespace "$PREFIX-reg" "$PROGRAMS/chunkctl" image index "$image" --config "$(node_directory 1)/config.yaml" \
    --cert "$work/signer/pipeline.crt" --key "$work/signer/pipeline.key" 2>"$work/progress" | show ||
    fail "cannot index $image: $(<"$work/progress")"
[ "$(registry_digest)" = "$digest" ] || fail "indexing changed the image's digest"
say "the image's digest is unchanged: $digest"

step "Node 1 starts a container before the image is downloaded: chunkctl limits --prefetch 1MiB/s slows the rest"
control 1 limits --prefetch 1MiB/s >/dev/null
pull 1
run 1 hello | show
# Not from the registry's log, which lacks the responses that are under way.
received=$(ip -n "$PREFIX-n1" -s -j link show eth0 | jq '.[0].stats64.rx.bytes')
say "node 1: received $(mib "$received") of $(mib "$size"), and downloads the rest in the background"
[ "$received" -lt $((size / 4)) ] || fail "the start was not lazy"
control 1 images | show
control 1 limits --prefetch none >/dev/null

step "At full speed, a second container on node 1 reads every file"
check_files 1

step "Nodes 2 and 3 run the same containers, and download from peers"
for node in 2 3; do
    pull "$node"
    run "$node" hello | show
    check_files "$node"
done

step "Where the bytes came from"
total=0
for node in 1 2 3; do
    until_true 10 "the registry's log lacks downloads of node $node" log_is_current "$node"
    total=$((total + $(served "$node")))
    say "node $node: $(mib "$(fetched "$node" peer)") from peers, $(mib "$(served "$node")") from the registry"
done
copies=$(awk "BEGIN { printf \"%.2f\", $total / $size }")
say "three nodes read the whole image; the registry sent $copies copies"
[ "$total" -lt $((size * 3 / 2)) ] || fail "the registry sent more than one and a half copies"

step "The whole cluster, seen from node 3: chunkctl images --cluster; chunkctl stat --cluster"
control 3 images --cluster | show
printf '\n'
control 3 stat --cluster | show

CHUNKD_CLUSTER_DIR=$CLUSTER cluster/down
printf '\ndemo: done in %s seconds. Three nodes ran the image, and the registry sent %s copies of it instead of 3.\n' \
    "$(($(date +%s) - started_at))" "$copies"
