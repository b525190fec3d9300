# Lazy images, and models from stores in the cluster and from AWS with a role.
containerd: {defaultSnapshotter: true}
csi: {enabled: true}
s3: {serviceAccountTokens: true}
chunkd:
  s3:
    endpoints: ["http://minio.minio.svc:9000", "https://s3.eu-west-1.amazonaws.com", "https://rgw.rook.svc.cluster.local"]
