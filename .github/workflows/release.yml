# Publishes a release when a tag such as v0.2.0 is pushed: a multi-architecture image and the chart go to the GitHub
# container registry, signed, and the packages and bills of materials are attached to a GitHub release.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    uses: ./.github/workflows/test.yml

  test-long:
    uses: ./.github/workflows/test-long.yml

  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - {architecture: amd64, runner: ubuntu-24.04}
          - {architecture: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    # The image and the packages ship Debian 12's libraries, and their checks mount file systems.
    container:
      image: swift:6.3.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Check that the tag matches the version
        run: |
          scripts/version chart --check
          test "$GITHUB_REF_NAME" = "v$(scripts/version)"
      - run: make image packages IMAGE="$RUNNER_TEMP/out/image" PACKAGES="$RUNNER_TEMP/out/packages"
      - name: Collect the artifacts
        run: tar -C "$RUNNER_TEMP/out" -cf release.tar .
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.architecture }}
          overwrite: true
          path: release.tar
          if-no-files-found: error

  publish:
    needs: [test, test-long, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
      # cosign signs with the identity of this workflow.
      id-token: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          # After a rerun, the logs of the failed attempt are artifacts of this run too.
          pattern: "{amd64,arm64}"
          path: .build/artifacts
      - name: Unpack the artifacts
        run: for directory in .build/artifacts/*; do tar -C "$directory" -xf "$directory/release.tar"; done
      - uses: sigstore/cosign-installer@v4.0.0
        with:
          cosign-release: v3.0.4
      - name: Push and sign the image and the chart
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          make push SIGN=keyless REGISTRY="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" LAYOUTS="$(echo .build/artifacts/{amd64,arm64}/image)"
      - name: Attach the packages to a release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          mkdir .build/assets
          cp .build/artifacts/*/packages/chunkd* .build/assets/
          for architecture in amd64 arm64; do
            cp ".build/artifacts/$architecture/image.spdx.json" ".build/assets/chunkd-image-$architecture.spdx.json"
          done
          cat .build/artifacts/*/packages/SHA256SUMS >.build/assets/SHA256SUMS
          # An interrupted attempt may have left the release with some of its files.
          gh release view "$GITHUB_REF_NAME" >/dev/null || gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes
          gh release upload "$GITHUB_REF_NAME" --clobber .build/assets/*
          gh release edit "$GITHUB_REF_NAME" --draft=false
