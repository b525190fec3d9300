# This is one of GitHub's standard runners, but newer than actionlint's list of them.
self-hosted-runner:
  labels: [ubuntu-26.04]
