# shellcheck shell=bash disable=SC2034  # variables for the scripts that source this
# The test cluster's paths, addresses and namespaces. Sourced by every script here. From the environment:
#   K8S_STATE          the cluster's files; default /var/tmp/chunkd-kubernetes
#   K8S_NODES          one word per node, CONTAINERD[:discard][:ENGINE]: Debian's containerd 1.7 or 2.1, its setting
#                      discard_unpacked_layers, and the engine that the node must run
#   K8S_FAMILIES       4, 6, or both with the primary first
#   K8S_DISK           the size of each node's /var/lib; default 6G
#   CHUNKD_CONTAINERD  a directory with the containerd of all nodes, such as an unpacked upstream release
#   CHUNKD_PROGRAMS    chunkd's programs; default .build/release
#   K8S_GUEST          the system of a node in an emulator, from `programs guest`
# `up` records all but the first and the last.
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$(cd "$here/../.." && pwd)
state=${K8S_STATE:-/var/tmp/chunkd-kubernetes}
programs=
if [ -e "$state/shape" ]; then
    # shellcheck disable=SC1091
    . "$state/shape"
    export PATH=$K8S_PROGRAMS:$PATH
fi
: "${K8S_NODES:=2.1:fanotify 1.7:discard:loop}" "${K8S_DISK:=6G}"
read -ra families <<<"${K8S_FAMILIES:=4}"
programs=$(realpath -m "${programs:-${CHUNKD_PROGRAMS:-$repository/.build/release}}")
# find_nodes: sets `nodes` and `kinds`, with the nodes that were added since `up`.
find_nodes() {
    local file index
    read -ra kinds <<<"$K8S_NODES"
    for file in "$state"/node*/shape; do
        # shellcheck disable=SC1090
        [ ! -e "$file" ] || . "$file"
    done
    nodes=()
    for index in "${!kinds[@]}"; do nodes+=($((index + 1))); done
}
find_nodes
export KUBECONFIG=$state/pki/admin.conf KUBECACHEDIR=$state/kubectl
export HELM_CACHE_HOME=$state/helm HELM_CONFIG_HOME=$state/helm HELM_DATA_HOME=$state/helm
# Less time in the garbage collectors of the control plane, kubectl and Helm.
export GOGC=400

fail() {
    echo "FAILED: $*" >&2
    exit 1
}

# within SECONDS COMMAND…: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1)) tenths=0
    shift
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || return 1
        # Most conditions hold soon. The others must not keep a processor busy with kubectl.
        tenths=$((tenths < 9 ? tenths + 1 : 9))
        sleep "0.$tenths"
    done
}

# containerd_version NODE: major and minor version as one number, such as 107 or 201.
containerd_version() {
    # shellcheck disable=SC2154  # recorded by `up`
    "${containerds[$1 - 1]}/containerd" --version | awk '{ sub(/^v/, "", $3); split($3, part, "."); print part[1] * 100 + part[2] }'
}
discards_layers() { [[ ${kinds[$1 - 1]} = *:discard* ]]; }
# engine_of NODE: nothing if any will do.
engine_of() { if [[ ${kinds[$1 - 1]} =~ :(fanotify|fuse|loop|tree)$ ]]; then echo "${BASH_REMATCH[1]}"; fi; }
has_only_cgroup_v2() { [ -e /sys/fs/cgroup/cgroup.controllers ]; }

# address NUMBER [FAMILY]: 1 is the control plane, 2 and 3 are the registries, 10 + N is node N.
address() { if [ "${2:-${families[0]}}" = 4 ]; then echo "10.77.0.$1"; else echo "fd77::$1"; fi; }
# url_host NUMBER
url_host() { if [ "${families[0]}" = 4 ]; then address "$1"; else echo "[$(address "$1")]"; fi; }
prefix_length() { if [ "$1" = 4 ]; then echo 24; else echo 64; fi; }
# pod_range NODE FAMILY
pod_range() { if [ "$2" = 4 ]; then echo "10.78.$1.0/24"; else echo "fd78:$1::/64"; fi; }
# per_family IPV4 IPV6: a list with commas.
per_family() {
    local family list=
    for family in "${families[@]}"; do if [ "$family" = 4 ]; then list+=,$1; else list+=,$2; fi; done
    echo "${list#,}"
}

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30)
# certificate NAME SUBJECT NAMES: and a kubeconfig that uses it.
certificate() {
    local pki=$state/pki
    openssl req -x509 "${new_key[@]}" -CA "$pki/ca.crt" -CAkey "$pki/ca.key" -subj "$2" -keyout "$pki/$1.key" -out "$pki/$1.crt" \
        -addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth -addext "subjectAltName=$3" 2>/dev/null
    (umask 077 && cat >"$pki/$1.conf") <<YAML
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://$(url_host 1):6443", certificate-authority-data: $(base64 -w0 "$pki/ca.crt")}}]
users: [{name: test, user: {client-certificate-data: $(base64 -w0 "$pki/$1.crt"), client-key-data: $(base64 -w0 "$pki/$1.key")}}]
YAML
}

# The cluster has mount, network and process namespaces of its own, with no route out. All of it ends with its process 1.
only_child() { tr -d ' ' 2>/dev/null <"/proc/$1/task/$1/children"; }
first_process() {
    local outer
    outer=$(cat "$state/outer.pid" 2>/dev/null) && grep -qaF "$state" "/proc/$outer/cmdline" 2>/dev/null && only_child "$outer"
}
# enter "$@": continues the calling script inside these namespaces.
enter() {
    [ -z "${K8S_INSIDE:-}" ] || return 0
    [ -n "$(first_process)" ] || fail "no cluster runs in $state: see cluster/kubernetes/up"
    unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY SSL_CERT_FILE SSL_CERT_DIR CURL_CA_BUNDLE
    K8S_INSIDE=1 exec nsenter -t "$(first_process)" -m -n -p --wd="$PWD" -- bash "$0" "$@"
}

is_guest() { [ -e "$state/node$1/vmlinuz" ]; }
guest_port=2222
# on_guest NODE COMMAND…: the command gets no input, and its errors are part of its output.
on_guest() (
    local word command=
    for word in "${@:2}"; do command+=" '${word//\'/\'\\\'\'}'"; done
    exec 3<>"/dev/tcp/$(address $((10 + $1)))/$guest_port" || exit
    printf '%s </dev/null 2>&1; printf "\\n%%d" $?; exit\n' "$command" >&3
    [[ $(timeout 300 cat <&3) =~ ^(.*)$'\n'([0-9]+)$ ]] || exit 255
    printf %s "${BASH_REMATCH[1]}"
    exit "${BASH_REMATCH[2]}"
)

# on NODE COMMAND…
on() {
    local pid
    if is_guest "$1"; then
        on_guest "$@"
        return
    fi
    pid=$(only_child "$(cat "$state/node$1/pid")")
    shift
    nsenter -t "$pid" -a env -i PATH=/usr/local/bin:/usr/sbin:/usr/bin "$@"
}
