# No peers, a fixed zone, an own name.
containerd: {defaultSnapshotter: true}
fullnameOverride: images
certificates: {mode: none}
zone: {from: value, value: a}
nodeSelector: {kubernetes.io/os: linux, kubernetes.io/arch: amd64}
tolerations: []
