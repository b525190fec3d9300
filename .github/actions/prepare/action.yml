name: prepare
description: Installs what the Makefile needs in Swift's Debian image, and trusts the checkout.

runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update
        apt-get install -y --no-install-recommends make curl python3 bzip2
        git config --system --add safe.directory "$GITHUB_WORKSPACE"
    # The tests get Kubernetes, Helm and the model clients from conda-forge.
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
