# `make test-long`, one rotation of `make soak`, and the container tests with current releases of containerd: daily, and
# before a release.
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
          - {name: long-1, tier: long, jobs: --part 1/4}
          - {name: long-2, tier: long, jobs: --part 2/4}
          - {name: long-3, tier: long, jobs: --part 3/4}
          - {name: long-4, tier: long, jobs: --part 4/4}
          - {name: soak-1, tier: soak, jobs: --part 1/4}
          - {name: soak-2, tier: soak, jobs: --part 2/4}
          - {name: soak-3, tier: soak, jobs: --part 3/4}
          - {name: soak-4, tier: soak, jobs: --part 4/4}
          - {name: containerd-2.3, tier: test, containerd: 2.3.7, jobs: kubernetes containerd-config end-to-end-* tenants chaos}
          - {name: containerd-2.4, tier: test, containerd: 2.4.2, jobs: kubernetes containerd-config end-to-end-* tenants chaos}
          - {name: containerd-2.3-slow, tier: long, containerd: 2.3.7, jobs: slow-end-to-end-* kubernetes-tree platforms-2.1}
          - {name: containerd-2.4-slow, tier: long, containerd: 2.4.2, jobs: slow-end-to-end-* kubernetes-tree platforms-2.1}
    name: ${{ matrix.name }}
    runs-on: ubuntu-26.04
    # GitHub allows six hours. Tests/Scripts/test_workflows.py fails when a tier needs more parts.
    timeout-minutes: 330
    container:
      image: swift:6.3.1-bookworm
      # The tests need the host's loop devices and root cgroup. /host is for prepare-host, and /disk for scripts/on-disk.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /:/host --volume /disk
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # The upgrade test builds an earlier release.
          fetch-depth: 0
      - uses: ./.github/actions/prepare-host
      - uses: ./.github/actions/prepare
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
      - name: Run the jobs
        env:
          TIER: ${{ matrix.tier }}
          TARGET: ${{ matrix.tier == 'long' && 'test-long' || matrix.tier }}
          SELECTION: ${{ matrix.jobs }}
        run: |
          read -ra selection <<<"$SELECTION"
          selected=$(scripts/runner_jobs.py --tier "$TIER" "${selection[@]}")
          scripts/on-disk /disk make "$TARGET" JOBS="$selected"
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: logs-${{ matrix.name }}
          overwrite: true
          path: |
            .build/logs
            .build/fuzz/findings
          include-hidden-files: true
