"""The layers of containers on one node, through the CRI of a real containerd and beside overlayfs."""
