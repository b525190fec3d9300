# Registry offload without an installation on the nodes.
mirrorOnly: true
