# shellcheck shell=bash disable=SC2034  # variables for the scenarios
# What the scenarios share that add nodes to a running cluster. It includes common.sh.
# shellcheck source=cluster/kubernetes/scenarios/common.sh
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"

startup_taint=startup-taint.cluster-autoscaler.kubernetes.io/chunkd:NoSchedule

# new_node KIND [LAYOUT]: a node that has not started yet. Sets `new` to its number, which no node has had, and `root` to its files.
new_node() {
    new=$(($(cat "$state/last-node" 2>/dev/null || echo "${nodes[-1]}") + 1))
    echo $new >"$state/last-node"
    root=$state/node$new/root
    "$here/node" make $new "$1" "${2:-}"
    find_nodes
}
# join NODE [KEY:EFFECT]
join() {
    "$here/node" boot "$@"
    within 120 kubectl get node "node$1" || fail "node $1 does not register"
}
# patiently COMMAND…: like `within`, for a node in an emulator, which frequent attempts would keep busy.
patiently() {
    local end=$((SECONDS + 1200))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || return 1
        sleep 10
    done
}
remove_node() {
    "$here/node" remove "$1"
    find_nodes
}

# add_to_node_image NODE: runs the manual's commands on a node that `node prepare` has started.
add_to_node_image() {
    local commands
    commands=$(documented_block 'Prepare a node image' 1 docs/install/autoscaling.md)
    on "$1" sh -ec "${commands//VERSION/$(umoci list --layout "$state/chunkd-image" | head -n 1)}" >"$state/log/node-image.log" 2>&1 ||
        fail "the node image cannot be prepared: $(tail -n 5 "$state/log/node-image.log")"
}

# without_network: before `join`. The new node has neither a CNI nor Services until `connect`, as if one DaemonSet provided both.
without_network() {
    mv "$root/etc/cni/net.d/10-pods.conflist" "$root/root/"
    rm "$root/etc/systemd/system/multi-user.target.wants/kube-proxy.service"
}
# containerd notices a file that is written, and not one that is moved in.
connect() { on "$1" sh -c 'systemctl start kube-proxy && cp /root/10-pods.conflist /etc/cni/net.d/'; }

has_taint() { kubectl get node "node$1" -o json | jq -e --arg key "${2%:*}" 'any(.spec.taints[]?; .key == $key)' >/dev/null; }
lacks_taint() { kubectl get node "node$1" -o json | jq -e --arg key "${2%:*}" 'all(.spec.taints[]?; .key != $key)' >/dev/null; }
is_agent_ready() { kubectl -n chunkd wait --for=condition=Ready "$(agent_pod "$1")" --timeout=30s; }
agent_ready() { within 240 is_agent_ready "$1" || fail "the agent of node $1 does not become ready"; }

# pending NAME NODE IMAGE: a private pod that waits for this node.
pending() {
    pod "$@" "$secret"
    within 30 has_warning "$1" 'nodes are available' || fail "pod $1 is not pending"
}
# from_a_peer POD IMAGE BYTES-BEFORE: the pod started lazily and at its first attempt, and read all its files without the registry.
from_a_peer() {
    local node
    EXPECTED=FailedScheduling running "$1"
    is_mounted_lazily "$1" || fail "the image of pod $1 was unpacked, on $(snapshotter_of "$1")"
    node=$(kubectl get pod "$1" -o 'jsonpath={.spec.nodeName}' | tr -dc 0-9)
    [ "$(pull_method "$node" "$2")" = lazy ] || fail "pod $1 waited for a download"
    has_files "$1" "$2"
    spared_the_registry "$node" "$2" "$3" "copies from the registry for pod $1"
}
# print_start_delay POD NODE CIRCUMSTANCE: by the cluster's timestamps, which the scenario's own waits do not affect.
print_start_delay() {
    local joined started
    joined=$(kubectl get node "node$2" -o 'jsonpath={.metadata.creationTimestamp}')
    started=$(kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[0].state.running.startedAt}')
    echo "from the node's join to the pod's start, $3: $(($(date -d "$started" +%s) - $(date -d "$joined" +%s))) s"
}
# pull_method NODE IMAGE: of its last pull; nothing if the agent was not asked.
pull_method() { kubectl -n chunkd logs "$(agent_pod "$1")" -c agent | grep '"pull planned"' | grep -E "$2[:@]" | tail -n 1 | jq -r .method; }

# shared_image IMAGE: sets `name` to a private image that node 1 has and the cluster has indexed, and `bytes` to what was served of it.
shared_image() {
    name=$1
    [ -e "$(source_of "$name")" ] || seed "$name" 8 1 "$secret"
    bytes=$(served "$name")
}
# untainted_as NODE REASON: the controller has removed the startup taint, and its event has this reason.
untainted_as() {
    within 240 lacks_taint "$1" $startup_taint || fail "node $1 keeps its startup taint"
    within 30 has_node_event "$@" || fail "node $1 has no event $2: $(node_events "$1")"
}
node_events() { kubectl get events --field-selector "involvedObject.name=node$1" -o 'jsonpath={range .items[*]}{.reason}: {.message}{"\n"}{end}'; }
has_node_event() { node_events "$1" | grep -q "^$2:"; }

# install_chart [HELM-OPTION…]: on all nodes, with the command of the Kubernetes guide.
install_chart() {
    PAGE='' documented 'helm install' "$@" >/dev/null
    rolled_out
    installed
    settled
}

# pull_seconds POD: of its last pull, as the kubelet reports it.
pull_seconds() {
    kubectl get events --field-selector "involvedObject.name=$1,reason=Pulled" -o 'jsonpath={.items[-1].message}' |
        sed -E 's/.* in ([^ ]*) .*/\1/; s/ms$/ * 0.001/; s/m/ * 60 + /; s/s$//' | xargs -I {} awk 'BEGIN { print {} }'
}
# doctor_says NODE PATTERN
doctor_says() { agent "$1" doctor 2>&1 | grep -E "$2"; }
