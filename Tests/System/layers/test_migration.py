"""Snapshots that release 0.5.0 mounted with `metacopy=on` keep every byte."""

import contextlib
import os
import struct
from pathlib import Path

import pytest
import rig
from rig import cri

from .listing import listing
from .test_overlays import change, ctr, pull, upper_directory

# CAP_NET_BIND_SERVICE, effective.
CAPABILITY = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)
REDIRECT_MAX = Path("/sys/module/overlay/parameters/redirect_max")


def content(root):
    """Without the properties of inode numbers that earlier releases lack."""
    ignored = dict.fromkeys(["inode is as listed", "inode is distinct in 32 bits", "inode is below 2^63"])
    return {path: entry | ignored for path, entry in listing(root).items()}


def mount_of(host, key):
    return cri.messages()["MountsResponse"].FromString(host.containerd.snapshots("Mounts", "KeyRequest", key=key)).mounts[0]


@contextlib.contextmanager
def old_container(host, found):
    """Mounts a new snapshot as 0.5.0 did, which knew no mark, and raised the kernel's limit for renamed files' paths."""
    os.removexattr(upper_directory(found).parent, "trusted.chunkd.plain")
    found.options.append("metacopy=on")
    limit = REDIRECT_MAX.read_text()
    REDIRECT_MAX.write_text("4096")
    try:
        with host.containerd.mounted(found, True) as root:
            yield root
    finally:
        REDIRECT_MAX.write_text(limit)


def check(host, found, expected, has_metacopy):
    assert ("metacopy=on" in found.options) == has_metacopy, found
    with host.containerd.mounted(found) as root:
        assert content(root) == expected


@pytest.mark.healthy
def test_container(scene, host):
    """It keeps `metacopy` while it runs, and is migrated when it starts again."""
    with host.containerd.snapshot(pull(scene, host).chains[-1], "old") as found:
        with old_container(host, found) as root:
            change(root)
            assert "trusted.overlay.metacopy" in os.listxattr(upper_directory(found) / "d/owner")
            expected = content(root)
            assert "metacopy=on" in mount_of(host, "old").options
        check(host, mount_of(host, "old"), expected, has_metacopy=False)


@pytest.mark.healthy
def test_commit(scene, host):
    """A new container on an old commit."""
    labels = {"containerd.io/gc.root": "test"}
    response = host.containerd.snapshots("Prepare", "PrepareRequest", key="step", parent=pull(scene, host).chains[-1], labels=labels)
    with old_container(host, cri.messages()["MountsResponse"].FromString(response).mounts[0]) as root:
        change(root)
        expected = content(root)
    rig.run(*ctr(host.containerd, "commit", "old", "step"))
    with host.containerd.snapshot("old") as found, host.containerd.mounted(found) as root:
        assert "metacopy=on" not in found.options
        assert {path: entry for path, entry in content(root).items() if path} == {path: entry for path, entry in expected.items() if path}
    host.containerd.snapshots("Remove", "KeyRequest", key="old")


@pytest.mark.parametrize("obstacle", ["capability", "full disk"])
def test_obstacle(scene, host, obstacle):
    """The container starts all the same, and loses nothing."""
    filler = scene.disk / "filler"
    with host.containerd.snapshot(pull(scene, host).chains[-1], "old") as found:
        with old_container(host, found) as root:
            change(root)
            if obstacle == "capability":
                os.setxattr(root / "d/kept", "security.capability", CAPABILITY)
            expected = content(root)
        try:
            if obstacle == "full disk":
                status = os.statvfs(scene.disk)
                rig.run("fallocate", "-l", status.f_bavail * status.f_frsize - (1 << 20), filler)
            check(host, mount_of(host, "old"), expected, has_metacopy=True)
            reason = "a file with capabilities" if obstacle == "capability" else "No space left"
            rig.until(cri.TIMEOUT, "the reason is logged", lambda: reason in host.log("chunkgate"))
        finally:
            filler.unlink(missing_ok=True)
        check(host, mount_of(host, "old"), expected, has_metacopy=obstacle == "capability")
