"""Histories on containerd with and without chunkd: see README.md."""
