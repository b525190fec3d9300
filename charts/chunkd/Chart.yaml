apiVersion: v2
name: chunkd
description: Starts containers without waiting for their images, and downloads verified chunks from peers on demand
type: application
# `scripts/version chart` writes the next two lines.
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.29.0-0"
keywords: [containers, images, erofs, p2p, cache]
