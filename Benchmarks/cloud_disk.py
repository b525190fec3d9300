"""A disk with the limits of a cloud volume, and a neighbor that shares it."""

import contextlib
import math
import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rig
from report import Run
from rig import nodes
from rig.containers import Disk

BLKIO = Path("/sys/fs/cgroup/blkio")
# The defaults of a gp3 volume, per second.
LIMITS = {"read_bps": 125_000_000, "write_bps": 125_000_000, "read_iops": 3000, "write_iops": 3000}
COMMIT_INTERVAL_SECONDS = 0.05


class LargeDisk(Disk):
    # Two nodes and the indexer store the PyTorch image without nearing a threshold of free space.
    SIZE = 60 << 30


@contextlib.contextmanager
def limited(directory: Path | str) -> Iterator[None]:
    """The limits of its disk apply to the daemons and to all writeback, but not to containers' own reads."""
    if ":blkio:/\n" not in Path("/proc/self/cgroup").read_text():
        raise rig.Failed("the cloud disk needs cgroup v1, with this process in the root of `blkio`")
    number = os.stat(directory).st_dev
    device = f"{os.major(number)}:{os.minor(number)}"
    with contextlib.ExitStack() as undo:
        for name, value in LIMITS.items():
            setting = BLKIO / f"blkio.throttle.{name}_device"
            setting.write_text(f"{device} {value}")
            undo.callback(setting.write_text, f"{device} 0")
        yield


@contextlib.contextmanager
def new_disk() -> Iterator[None]:
    """Testbeds use it meanwhile."""
    with LargeDisk(f"{rig.WORK}/new") as disk, contextlib.ExitStack() as undo:
        undo.callback(setattr, nodes, "DIRECTORY", nodes.DIRECTORY)
        nodes.DIRECTORY = f"{disk.directory}/cluster"
        yield


@contextlib.contextmanager
def neighbor(directory: Path) -> Iterator[Run]:
    """Appends to a file and syncs it, as a database does. The result is filled in at the end."""
    stopped = threading.Event()

    def commit() -> list[float]:
        seconds: list[float] = []
        with (directory / "neighbor").open("wb", buffering=0) as file:
            while not seconds or not stopped.wait(COMMIT_INTERVAL_SECONDS):
                start = time.monotonic()
                file.write(bytes(4096))
                os.fsync(file.fileno())
                seconds.append(round(time.monotonic() - start, 5))
        return sorted(seconds)

    result: Run = {}
    with ThreadPoolExecutor() as pool:
        commits = pool.submit(commit)
        try:
            yield result
        finally:
            stopped.set()
    times = commits.result()
    result.update(fsyncs=len(times), fsync_p99_seconds=times[math.ceil(0.99 * len(times)) - 1], fsync_longest_seconds=times[-1])
