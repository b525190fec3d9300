"""Models in buckets, with SeaweedFS as the store. The first run installs it: see `Tests/System/models/prepare`."""
