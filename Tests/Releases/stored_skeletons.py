"""The skeletons of a stored archive: docs/internals/formats/store.md."""

import os
import re

from node import same, until

ATTRIBUTE = "trusted.chunkd.skeleton"
# Two digests, the inode number and the size. A skeleton that is not yet synced has a boot ID after them.
INODE, SYNCED_LENGTH = slice(64, 72), 80


def skeletons(state):
    return [path for path in sorted(state.glob("gate/lower/*s")) if re.fullmatch("[0-9a-f]+s", path.name)]


def record(state):
    """Waits until they would survive a reboot. Returns their names."""
    until("synced skeletons", lambda: all(len(os.getxattr(path, ATTRIBUTE)) == SYNCED_LENGTH for path in skeletons(state)), 300)
    assert skeletons(state), "this file system has no skeletons"
    return [path.name for path in skeletons(state)]


def restore(state, names):
    """Gives the extracted skeletons their new inode numbers, or chunkgate would take them for copies and build them again.

    Returns a descriptor for each name, which keeps a new directory from getting the same number.
    """
    opened = {name: os.open(state / "gate/lower" / name, os.O_RDONLY) for name in names}
    for descriptor in opened.values():
        value = bytearray(os.getxattr(descriptor, ATTRIBUTE))
        value[INODE] = os.fstat(descriptor).st_ino.to_bytes(8, "little")
        os.setxattr(descriptor, ATTRIBUTE, value)
    return opened


def check(node, opened, snapshots):
    """The files of these snapshots have been compared. That must have happened through the release's own skeletons."""
    used = set()
    for key in snapshots:
        _, response = node.snapshots("Mounts", key)
        used |= {name.decode() + "s" for name in re.findall(rb"lower/([0-9a-f]+)\\s", response)}
    same("the skeletons in use", sorted(used), sorted(opened))
    lower = node.work / "state/gate/lower"
    rebuilt = [name for name in used if not os.path.samestat(os.fstat(opened[name]), (lower / name).stat())]
    same("skeletons that were built again", rebuilt, [])
    for descriptor in opened.values():
        os.close(descriptor)
