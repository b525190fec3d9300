# shellcheck shell=bash
# What the scenarios with mirror-only nodes share. It includes new-nodes.sh.
# shellcheck source=cluster/kubernetes/scenarios/new-nodes.sh
. "$(dirname "${BASH_SOURCE[0]}")/new-nodes.sh"

hosts=/etc/containerd/certs.d
hosts_of() { echo "$state/node$1/root$hosts"; }
# add_authority NODE: the agent does not see the node's system CAs, so the registries' CA goes where Docker's layout has it.
add_authority() {
    local host
    for host in registry.test private.test; do install -D -m 600 "$state/pki/ca.crt" "$(hosts_of "$1")/$host/ca.crt"; done
}
# authority_values REGISTRY…: writes $state/values.yaml, with which the agent has these registries' CA.
authority_values() {
    kubectl get namespace chunkd >/dev/null 2>&1 || kubectl create namespace chunkd >/dev/null
    kubectl -n chunkd get configmap authority >/dev/null 2>&1 ||
        kubectl -n chunkd create configmap authority --from-file="$state/pki/ca.crt" >/dev/null
    cat >"$state/values.yaml" <<YAML
chunkd: {registries: {$(printf '%s: {caFile: /etc/authority/ca.crt},' "$@")}}
agent:
  extraVolumes: [{name: registry-ca, configMap: {name: authority}}]
  extraVolumeMounts: [{name: registry-ca, mountPath: /etc/authority}]
YAML
}
is_mirroring() { doctor_says "$1" '^ok +mirror port' && agent "$1" doctor; }
mirroring() {
    local n
    for n in "$@"; do within 120 is_mirroring "$n" || fail "node $n does not mirror: $(doctor_says "$n" .)"; done
    cluster_forms
}
install_mirrors() {
    PAGE=docs/install/mirror-only.md documented 'helm install' "$@"
    rolled_out
    mirroring "${nodes[@]}"
}
# pulls NAME [NODE…]: these nodes, or all, start the private image NAME at their first attempt.
pulls() {
    local n list=("${@:2}")
    [ $# -gt 1 ] || list=("${nodes[@]}")
    [ -e "$(source_of "private.test/$1")" ] || image "private.test/$1" 8
    for n in "${list[@]}"; do pod "$1-$n" "$n" "private.test/$1" "$secret"; done
    for n in "${list[@]}"; do
        running "$1-$n"
        has_files "$1-$n" "private.test/$1"
    done
}
# shares NAME FROM TO
shares() {
    pulls "$1" "$2"
    pulls "$1" "$3"
    at_most "$(copies "private.test/$1")" 1.05 "copies of $1 from the registry"
}
