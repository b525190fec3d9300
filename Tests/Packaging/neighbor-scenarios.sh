# shellcheck shell=bash disable=SC2154,SC2016  # check-installer has the variables; quoted commands are for the node's shell
# The scenarios of check-installer in which others change containerd or remove chunkd's files.
scenarios=(follows_overrides outlasts_signal keeps_slow_container stays_registered loses_programs "${scenarios[@]}")

# drop_in NAME [LINE…]: as `systemctl edit` would. Without lines, it is removed.
drop_in() {
    on sh -c 'directory=/etc/systemd/system/containerd.service.d; mkdir -p $directory
        if [ $# = 0 ]; then rm $directory/$0.conf; else printf "%s\n" "[Service]" "$@" >$directory/$0.conf; fi
        systemctl daemon-reload' "$@"
}
# starts_with ARGUMENTS: one restart gives containerd these, and chunkd.
starts_with() {
    local found
    restart
    found=$(on sh -c 'tr "\0" " " </proc/$(systemctl show -P MainPID containerd)/cmdline')
    [ "$found" = "/t/containerd ${1:+$1 }--config /run/chunkd-containerd/config.toml " ] || fail "containerd runs as $found, expected $1"
    await has_settled
}

follows_overrides() {
    installs
    drop_in override Environment=LEVEL=warn ExecStart= 'ExecStart=-/usr/local/bin/containerd -l ${LEVEL}'
    starts_with '-l warn'
    drop_in override ExecStart= 'ExecStart=@/usr/local/bin/containerd runtime -l info'
    starts_with '-l info'
    drop_in override ExecStart= "ExecStart=/bin/sh -ec 'test -x /usr/local/bin/containerd; exec /usr/local/bin/containerd -l warn'"
    starts_with '-l warn'
    drop_in override ExecStart= "ExecStart=/bin/sh -c 'exec containerd'"
    starts_with ''
    on sh -c 'printf "%s\n" "#!/bin/sh -e" "# Starts containerd." "exec /usr/local/bin/containerd -l \$1" >/root/start; chmod +x /root/start'
    drop_in override ExecStart= 'ExecStart=/root/start info'
    starts_with '-l info'
    # One script starts another, which has the program in a variable, and "$@" only in a function.
    printf '%s\n' '#!/bin/sh' 'log() { echo "$@"; }' 'program=/usr/local/bin/containerd' 'exec "$program" -l "$1"' | on tee /root/start >/dev/null
    on sh -c 'echo "exec /root/start warn" >/root/outer'
    drop_in override ExecStart= 'ExecStart=/bin/bash /root/outer'
    starts_with '-l warn'
    on rm /root/start /root/outer
    drop_in zzz ExecStart= 'ExecStart="/usr/local/bin/containerd" -l error'
    starts_with '-l error'
    installs
    restarts 0 "after an override"
    power_off
    boot
    await is_default
    drop_in override
    drop_in zzz
    starts_with ''
    removes
}

# The installer looks at a node between a signal and the next start, while its settings wait for a pull.
outlasts_signal() {
    drop_in restart Restart=always RestartSec=3
    ctr leases create --id 123456789-pull >/dev/null
    installs
    said 'waiting to restart containerd'
    MOUNTS='systemctl kill --kill-who=main -s HUP containerd' installs
    is_default || fail "a signal counts as a rejection"
    restarts 1 "a signal"
    ctr leases rm 123456789-pull >/dev/null
    drop_in restart
    removes
}

# still_runs TASK PID [NAMESPACE]
still_runs() { ctr -n "${3:-k8s.io}" tasks ls | grep -E "^$1 +$2 +RUNNING" >/dev/null; }
# has_postponed UNIT
has_postponed() { on journalctl -o cat -u "$1" | grep 'waiting to restart containerd: .*shim does not answer (task slow' >/dev/null; }
# On a starved node, a shim does not answer for a while. As containerd starts, it kills the container of such a shim, also
# outside the kubelet's namespace.
keeps_slow_container() {
    local container shim
    install -D /bin/busybox "$work/disk/slow/sleep"
    # The node's control groups are read-only. Without one, runc lists no process, and containerd would drop the task.
    install /dev/stdin "$work/disk/slow/runc" <<'SH'
#!/bin/sh
case $* in *" ps "*) exec echo "[$(cat /run/containerd/io.containerd.runtime.v2.task/other/slow/init.pid)]" ;; esac
exec runc --rootless=true "$@"
SH
    ctr -n other run --detach --null-io --cgroup '' --cpu-shares 0 --runc-binary /var/lib/slow/runc --rootfs /var/lib/slow slow /sleep 1000
    container=$(ctr -n other tasks ls | awk '$1 == "slow" { print $2 }')
    shim=$(on awk '$1 == "PPid:" { print $2 }' "/proc/$container/status")
    restart
    still_runs slow "$container" other || fail "the container does not survive an ordinary restart"

    on kill -STOP "$shim"
    installs
    restarts 0 "beside a silent shim"
    said 'waiting to restart containerd: .*shim does not answer (task slow in the namespace other)'
    on mkdir /run/chunkd-doctor
    start_pod chunkgate-host supervise
    await on grep -x "containerd must be restarted, and a container's shim does not answer" /run/chunkd-doctor/outcome
    restarts 0 "while the pod waits for the shim"
    on kill -CONT "$shim"
    await on test -e /run/chunkd-doctor/installed
    end_pod
    on rm -r /run/chunkd-doctor
    await has_settled
    restarts 1 "once the shim answers"
    still_runs slow "$container" other || fail "the installation has killed a container whose shim was slow"

    on kill -STOP "$shim"
    (
        trap 'on kill -CONT "$shim"' EXIT
        await has_postponed chunkgate-remove
        restarts 0 "a removal beside a silent shim"
    ) &
    removes
    wait $!
    still_runs slow "$container" other || fail "the removal has killed a container whose shim was slow"

    # containerd starts with the settings, but without its CRI. The shim stalls before the settings are undone.
    printf '%s\n' "sed -i 's/default_runtime_name = .*/default_runtime_name = \"absent\"/' \"\$2\"" >"$work/disk/before-start"
    ctr leases create --id 123456789-pull >/dev/null
    installs
    on mv /etc/systemd/system/chunkd-settle.service /root/
    on systemctl daemon-reload
    on systemctl restart containerd
    await has_plugin snapshotter.v1 chunkd
    restarts 1 "settings that fail"
    on kill -STOP "$shim"
    on mv /root/chunkd-settle.service /etc/systemd/system/
    on systemctl daemon-reload
    on systemctl start --no-block chunkd-settle
    await has_postponed chunkd-settle
    restarts 0 "a rollback beside a silent shim"
    on kill -CONT "$shim"
    await is_plain
    await has_settled
    still_runs slow "$container" other || fail "the rollback has killed a container whose shim was slow"
    ctr leases rm 123456789-pull >/dev/null

    on kill -KILL "$container"
    await ctr -n other containers rm slow
    rm -r "$work/disk"/{before-start,slow}
    removes
}

stays_registered() {
    local runtime=("[$cri.containerd.runtimes.runc]" 'runtime_type = "io.containerd.runc.v2"') mistake
    import 1
    installs
    await has_settled
    ctr snapshots --snapshotter chunkd prepare --target /mnt container "$(tops chunkd)" | on sh
    for mistake in malformed "[$cri.containerd]"$'\ndefault_runtime_name = "absent"'; do
        configure "$mistake"
        on systemctl restart containerd
        await has_settled
        restart
        is_default || fail "containerd lacks chunkd after the repair of its own configuration"
        await has_settled
    done

    restart "${runtime[@]}" "[$cri.containerd.runtimes.kata]" "${runtime[1]}" 'snapshotter = "devmapper"'
    if is_default || ! ctr snapshots --snapshotter chunkd usage container >/dev/null; then fail "chunkd is not merely registered"; fi
    installs
    said 'does not use chunkd.*snapshotter devmapper'
    restarts 0 "beside another snapshotter"
    configure
    installs
    is_default || fail "chunkd is not the default again"
    await has_settled

    # This failure is chunkd's.
    echo 'exit 1' >"$work/disk/before-start"
    on systemctl restart containerd
    await is_plain
    await has_settled
    rm "$work/disk/before-start"
    installs
    on umount /mnt
    ctr snapshots --snapshotter chunkd rm container
    removes
}

loses_programs() {
    local loss
    import 2
    installs
    for loss in 'rm -r ../chunkd' 'truncate -s 1000 bin/containerd-config' 'rm bin/chunkgate-host bin/chunkgate'; do
        await has_settled
        power_off
        (cd "$root/opt/chunkd" && $loss)
        boot
        await is_plain
        installs
        if ! is_default || ! has_unpacked chunkd 2; then fail "the pod does not repair the node after: $loss"; fi
    done
    removes
}
