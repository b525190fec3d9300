# `make test-long`, and the container tests with current releases of containerd: daily, and before a release.
name: test-long

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test-long:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: long, target: test-long}
          - {name: containerd-2.3, target: test, containerd: 2.3.7, jobs: kubernetes containerd-config end-to-end-* tenants chaos}
          - {name: containerd-2.4, target: test, containerd: 2.4.2, jobs: kubernetes containerd-config end-to-end-* tenants chaos}
          - {name: containerd-2.3-slow, target: test-long, containerd: 2.3.7, jobs: slow-end-to-end-* kubernetes-tree}
          - {name: containerd-2.4-slow, target: test-long, containerd: 2.4.2, jobs: slow-end-to-end-* kubernetes-tree}
    name: ${{ matrix.name }}
    # The runner needs a kernel on which chunkgate chooses fanotify: see CONTRIBUTING.md.
    runs-on: ${{ vars.TEST_RUNNER || 'ubuntu-latest' }}
    timeout-minutes: 330
    container:
      image: swift:6.3.1-bookworm
      # The tests need the host's loop devices and root cgroup, and a /var/tmp that is not on overlayfs.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /var/tmp
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrade test builds an earlier release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - name: Require cgroup v2
        run: test "$(stat -f -c %T /sys/fs/cgroup)" = cgroup2fs
      - name: Download containerd
        if: matrix.containerd
        env:
          VERSION: ${{ matrix.containerd }}
        run: |
          mkdir /opt/containerd-release
          cd /opt/containerd-release
          archive=containerd-$VERSION-linux-amd64.tar.gz
          curl --fail --location --remote-name-all \
            "https://github.com/containerd/containerd/releases/download/v$VERSION/$archive"{,.sha256sum}
          sha256sum --check "$archive.sha256sum"
          tar -xzf "$archive"
          echo "CHUNKD_CONTAINERD=$PWD" >>"$GITHUB_ENV"
      - run: make "$TARGET" JOBS="$SELECTED"
        env:
          TARGET: ${{ matrix.target }}
          SELECTED: ${{ matrix.jobs }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.name }}
          path: |
            .build/logs
            .build/fuzz/findings
          include-hidden-files: true
