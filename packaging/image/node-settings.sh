# shellcheck shell=sh disable=SC2154  # root and the settings are chunkgate-host's
# Copies what decides how containerd reaches registries to HOST_DIR/node, which the agent's container mounts read-only.
# Sourced by chunkgate-host in the pod. The copies follow the node within a minute.

# share NAME [MODE]: standard input, for root and the agent's group alone.
share() {
    write "$HOST_DIR/node/$1" "${2:-640}" "0:${AGENT_USER#*:}"
}

environment_of() { tr '\0' '\n' <"$root/proc/$1/environ"; }

# The CA certificates that a Go program trusts on this node: the first bundle, and the files of the usual directories.
share_authorities() {
    variables=$(environment_of "$(containerd_pid)" 2>/dev/null) || variables=
    bundles=$(printf '%s\n' "$variables" | sed -n 's/^SSL_CERT_FILE=//p')
    directories=$(printf '%s\n' "$variables" | sed -n 's/^SSL_CERT_DIR=//p' | tr ':' ' ')
    # shellcheck disable=SC2016  # for the node's shell
    host /bin/sh -c 'for file in $0; do if [ -s "$file" ]; then cat "$file"; echo; break; fi; done
        for directory in $1; do find "$directory/" -maxdepth 1 -type f -size -1024k -exec awk 1 {} +; done' \
        "${bundles:-/etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt /etc/ssl/ca-bundle.pem /etc/ssl/cert.pem}" \
        "${directories:-/etc/ssl/certs /etc/pki/tls/certs}" 2>/dev/null | cat - /etc/ssl/certs/ca-certificates.crt | awk '
            { sub(/\r$/, "") }
            /^-----BEGIN CERTIFICATE-----/ { block = ""; inside = 1 }
            inside { block = block $0 "\n" }
            inside && /^-----END CERTIFICATE-----/ { inside = 0; if (!seen[block]++) printf "%s", block }' >/tmp/authorities
    share ca-certificates.crt </tmp/authorities
}

share_proxy() {
    environment_of "$(containerd_pid)" | { grep -iE '^(https?|no)_proxy=' || true; } | sort >/tmp/proxy
    was_there=$(ls "$root$HOST_DIR/node/proxy" 2>/dev/null) || true
    share proxy </tmp/proxy
    if [ "$changed" = true ] && [ -n "$was_there" ]; then say "containerd's proxy variables changed: the agent uses them from its next start"; fi
}

share_hosts() {
    from=$(node_setting hosts)
    if [ -z "$from" ] && [ "$(containerd_version)" -ge 202 ]; then from=/etc/containerd/certs.d:/etc/docker/certs.d; fi
    if [ "$(node_setting legacy)" = true ]; then
        say_once legacy "containerd uses the deprecated registry.mirrors or registry.configs.*.tls, which exclude config_path:" \
            "chunkd gets neither these settings nor the credentials of pulls, and containerd pulls the images that need them"
    fi
    chunkctl mirror derive --config "$CHUNKD_CONFIG" --root "$root" --from "$from" --for-containerd "$HOST_DIR/certs.d" \
        --for-agent "$HOST_DIR/node/certs.d" --group "${AGENT_USER#*:}" >/dev/null
}

# kubelet_flag NAME
kubelet_flag() {
    pid=$(host systemctl show --value -p MainPID kubelet.service)
    [ "${pid:-0}" != 0 ] || return 0
    tr '\0' '\n' <"$root/proc/$pid/cmdline" | awk -v flag="--$1" '
        next_one { found = $0 }
        { next_one = $0 == flag }
        index($0, flag "=") == 1 { found = substr($0, length(flag) + 2) }
        END { print found }'
}

# share_files PATH NAME MODE: a file of the node, or the files of a directory, into the directory NAME.
share_files() {
    names=
    for source in $(host find -L "$1" -maxdepth 1 -type f); do
        names="$names ${source##*/} "
        target=$2/${source##*/}
        source=$root$(host readlink -f "$source")
        cmp -s "$source" "$root$HOST_DIR/node/$target" || share "$target" "$3" <"$source"
    done
    for copy in "$root$HOST_DIR/node/$2"/*; do
        case $names in *" ${copy##*/} "*) ;; *) rm -f "$copy" ;; esac
    done
}

share_credential_providers() {
    configuration=$(kubelet_flag image-credential-provider-config)
    plugins=$(kubelet_flag image-credential-provider-bin-dir)
    # The kubelet may be restarting: keep what was copied.
    [ -n "$configuration" ] && [ -n "$plugins" ] || return 0
    if host test -d "$configuration"; then
        share_files "$configuration" providers/config 640
    else
        share providers/config/config.yaml <"$root$(host readlink -f "$configuration")"
    fi
    share_files "$plugins" providers/bin 750
}

share_node_settings() {
    mkdir -p "$root$HOST_DIR/node"
    if [ "$CONTAINERD_REGISTER$CONTAINERD_DEFAULT" = falsefalse ] || ! is_active containerd.service; then return 0; fi
    share_authorities
    node_setting sandbox >/tmp/sandbox
    share sandbox-image </tmp/sandbox
    if [ "$CONTAINERD_REGISTRY_ACCESS" = true ]; then
        share_proxy
        share_hosts
        share_credential_providers
    else
        rm -rf "$root$HOST_DIR/node/proxy" "$root$HOST_DIR/node/providers"
    fi
}
