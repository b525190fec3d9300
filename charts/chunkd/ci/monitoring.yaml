# The issuer and an indexer with a persistent volume, scraped by the Prometheus Operator.
containerd: {defaultSnapshotter: true}
indexer: {persistence: {enabled: true, storageClassName: fast}}
serviceMonitor: {enabled: true}
