"""Models in buckets, with SeaweedFS and MinIO as stores. The first run installs them: see `Tests/System/models/prepare`."""
