"""The conditions of --contention: a disk that a history can fill, and the limits for sharing a node."""

import contextlib
import glob
import os
import re
import subprocess

from rig.containers import Disk

# The kubelet's defaults: it evicts pods if it finds less free space than this, and looks at this interval.
EVICTION_PERCENT, KUBELET_SECONDS = 15, 10


def is_delayed(seconds, on_overlayfs, limit=15):
    """The default limit is below chunkd's timers of 30 s. A busy machine raises it, since it slows overlayfs down too."""
    return seconds > limit + 3 * on_overlayfs


def unshare_downloads(containerd):
    """containerd 2 has three downloads for all pulls together, so one slow pull would stop the others in both runs.

    Returns whether its configuration has changed.
    """
    before = containerd.config.read_text()
    after = re.sub(r"(io\.containerd\.transfer\.v1\.local['\"]\][^\[]*max_concurrent_downloads = )3\b", r"\g<1>100", before)
    containerd.config.write_text(after)
    return after != before


class SmallDisk(Disk):
    """On it, a few MiB are a huge image. The filler stands for the node's other data."""

    SIZE = 256 << 20
    # The block size of a large disk, and no blocks that only root may use.
    OPTIONS = ("-T", "default", "-m", "0")

    def __init__(self, directory):
        super().__init__(directory)
        self.filler = f"{directory}/filler"

    def free(self):
        space = os.statvfs(self.directory)
        return space.f_bavail * space.f_frsize

    def share(self, percent):
        space = os.statvfs(self.directory)
        return space.f_blocks * space.f_frsize * percent // 100

    def largest(self):
        """What takes the space, for a report."""
        nodes = glob.glob(f"{self.directory}/nodes/*")
        paths = [path for node in nodes for pattern in ("state/*/*", "containerd/root/*", "*") for path in glob.glob(f"{node}/{pattern}")]
        # Files may vanish meanwhile.
        lines = subprocess.run(["du", "-sxk", "--", *paths], capture_output=True, text=True, timeout=60, check=False).stdout.splitlines()
        sizes = sorted(((int(line.split()[0]), os.path.basename(line)) for line in lines), reverse=True)
        return ", ".join(f"{name} {size / 1024:.1f} MiB" for size, name in sizes[:7])

    def grow_filler(self, size, spared):
        """Leaves `spared` bytes free. Returns whether the filler has that size."""
        with open(self.filler, "ab") as file:
            possible = min(size, file.tell() + self.free() - spared)
            if possible > file.tell():
                os.posix_fallocate(file.fileno(), 0, possible)
            return os.fstat(file.fileno()).st_size >= size

    def flood(self, left):
        self.grow_filler(self.SIZE, left)

    def remove_filler(self):
        with contextlib.suppress(FileNotFoundError):
            os.remove(self.filler)
