name: prepare-host
description: Prepares the runner's virtual machine for the tests, from a privileged container that has its root at /host.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        cat /proc/version_signature
        test "$(stat -f -c %T /sys/fs/cgroup)" = cgroup2fs
        chroot /host modprobe --all erofs fuse loop overlay
        # GitHub promises only 14 GB of free space. The tests need more, and none of these SDKs.
        rm -rf /host/usr/local/lib/android /host/usr/local/.ghcup /host/usr/share/dotnet /host/usr/share/swift
        # Ubuntu's profiles attach by path, also to the programs of a privileged container.
        chroot /host aa-teardown || echo "::warning::Some AppArmor profiles are still loaded"
        chroot /host sysctl kernel.apparmor_restrict_unprivileged_userns=0
        df -h /host
        mount --make-rprivate /host
        umount --lazy /host
