# The chart on real kind and k3s, which the other tests only imitate. NOT YET RUN: only actionlint has checked this file.
name: platforms

on:
  schedule:
    - cron: "43 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  image:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: swift:6.3.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: make deps-push image
      - name: Archive the image
        run: skopeo copy "oci:.build/image/chunkd:$(scripts/version)" "docker-archive:chunkd.tar:chunkd.test/chunkd:$(scripts/version)"
      - uses: actions/upload-artifact@v6
        with:
          name: image
          overwrite: true
          path: chunkd.tar

  cluster:
    needs: image
    strategy:
      fail-fast: false
      matrix:
        platform: [kind, k3s]
        mode: [snapshotter, mirror-only]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          name: image
      - name: Start kind with two workers
        if: matrix.platform == 'kind'
        run: |
          GOBIN=$RUNNER_TEMP go install sigs.k8s.io/kind@v0.32.0
          "$RUNNER_TEMP/kind" create cluster --wait 5m --config - <<'YAML'
          kind: Cluster
          apiVersion: kind.x-k8s.io/v1alpha4
          nodes: [{role: control-plane}, {role: worker}, {role: worker}]
          YAML
          "$RUNNER_TEMP/kind" load image-archive chunkd.tar
      - name: Start k3s with one node
        if: matrix.platform == 'k3s'
        run: |
          curl --fail --silent --show-error --location https://get.k3s.io | sh -s - --write-kubeconfig-mode 644
          sudo k3s ctr images import chunkd.tar
          echo KUBECONFIG=/etc/rancher/k3s/k3s.yaml >>"$GITHUB_ENV"
      - name: Try the chart
        env:
          MODE: ${{ matrix.mode }}
        run: cluster/kubernetes/try-cluster chunkd.test/chunkd docker.io/library/python:3.13-slim "$MODE"
      - if: failure()
        run: |
          kubectl get pods,events --all-namespaces -o wide
          kubectl -n chunkd logs -l app.kubernetes.io/instance=chunkd --all-containers --prefix --tail 200 --ignore-errors
