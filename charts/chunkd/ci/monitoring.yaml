# The issuer and the indexer, scraped by the Prometheus Operator.
containerd: {defaultSnapshotter: true}
serviceMonitor: {enabled: true}
