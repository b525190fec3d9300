# For a trial: certificates of the chart's own, control-plane nodes too, a short lease.
containerd: {defaultSnapshotter: true}
certificates: {mode: generated}
tolerations: [{operator: Exists}]
indexer: {enabled: true}
gate: {leaseSeconds: 3600}
