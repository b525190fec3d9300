"""The skeletons and `metacopy` snapshots of 0.5.0 and earlier: docs/internals/formats/containerd.md."""

from node import same, until

# It has renamed a directory with hard links, which a copy would break.
UNMIGRATED = ["container with moved links"]


def check(node, snapshots):
    """The files of these snapshots have been compared."""
    found = [key for key in snapshots if b"metacopy" in node.snapshots("Mounts", key)[1]]
    same("snapshots with metacopy", found, [key for key in UNMIGRATED if key in snapshots])
    until("the removal of the skeletons", lambda: not list(node.work.glob("state/gate/lower/*s")))
