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
    timeout-minutes: 45
    container: swift:6.3.1-bookworm
    steps:
      - uses: actions/checkout@v4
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
    # The runner needs a kernel on which chunkgate chooses fanotify: see CONTRIBUTING.md.
    runs-on: ${{ vars.TEST_RUNNER || 'ubuntu-latest' }}
    timeout-minutes: 90
    container:
      image: swift:6.3.1-bookworm
      # The tests need the host's loop devices and root cgroup, and a /var/tmp that is not on overlayfs.
      options: --privileged --init --cgroupns=host --volume /dev:/dev --volume /var/tmp
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-test
          path: .build/logs
          include-hidden-files: true
