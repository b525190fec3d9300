# `make check` and `make test`, on every change.
name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: swift:6.3.1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Run make check without root
        run: |
          make deps-build deps-test deps-lint
          useradd --create-home developer
          chown -R developer .
          # The tests that need root may be skipped here. The other job requires them.
          runuser -u developer -- env --unset CI HOME=/home/developer make check

  test:
    runs-on: ubuntu-26.04
    # .ci/run stops itself after 88 minutes, which leaves time to upload the logs.
    timeout-minutes: 110
    container:
      image: swift:6.3.1-bookworm
      # The tests need the host's loop devices and root cgroup. /host is for prepare-host, and /disk for scripts/on-disk.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /:/host --volume /disk
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare-host
      - uses: ./.github/actions/prepare
      - name: Run .ci/run
        run: |
          selected=$(scripts/runner_jobs.py)
          JOBS=$selected scripts/on-disk /disk .ci/run
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: logs-test
          overwrite: true
          path: .build/logs
          include-hidden-files: true
