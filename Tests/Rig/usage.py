"""Measures the CPU time and the page cache that a read uses."""

import collections
import contextlib
import ctypes
import mmap
import os
import re
import threading
import time
from collections.abc import Iterable
from pathlib import Path

GIBIBYTE = 1 << 30
LIBC = ctypes.CDLL(None, use_errno=True)
SYS_CACHESTAT = 451
MADV_POPULATE_WRITE = 23
# A thread of a pool exits after one idle second, and /proc then forgets its CPU time.
SAMPLE_SECONDS = 0.7
# Thread groups whose size follows the number of CPUs. Every other group counts as a stage that cannot use more cores.
SCALING_GROUPS = re.compile(r"chunkgate/(fill|layer-hash|layers|proofs|reads)|chunkd/(transfers|decode|layers|peer-disk|serving)")


def process_seconds(pid: int) -> float:
    """CPU time of a process, including its threads that have exited."""
    clock = ctypes.c_int()
    if error := LIBC.clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


class ThreadTimes:
    """CPU time of some processes until `stop`, by thread group: the threads whose names differ only in a final number."""

    def __init__(self, pids: Iterable[int]) -> None:
        self.programs = {pid: Path(f"/proc/{pid}/comm").read_text().strip() for pid in pids}
        self.processes = {pid: process_seconds(pid) for pid in self.programs}
        self.first = {pid: self.sample(pid) for pid in self.programs}
        self.last = {pid: dict(threads) for pid, threads in self.first.items()}
        self.stopped = threading.Event()
        self.sampler = threading.Thread(target=self.keep_sampling, daemon=True)
        self.sampler.start()

    def keep_sampling(self) -> None:
        # If a process has exited, `stop` reports it.
        with contextlib.suppress(FileNotFoundError):
            while not self.stopped.wait(SAMPLE_SECONDS):
                for pid in self.programs:
                    self.last[pid] |= self.sample(pid)

    @staticmethod
    def sample(pid: int) -> dict[tuple[str, str], float]:
        """CPU seconds by thread ID and group."""
        threads = {}
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                group = (task / "comm").read_text().strip().rstrip("0123456789").rstrip("-#")
                threads[task.name, group] = int((task / "schedstat").read_text().split()[0]) / 1e9
        return threads

    def stop(self) -> dict[str, float]:
        """CPU seconds by `PROGRAM/GROUP`, the busiest first."""
        self.stopped.set()
        self.sampler.join()
        groups: dict[str, float] = collections.defaultdict(float)
        for pid, program in self.programs.items():
            self.last[pid] |= self.sample(pid)
            used = {key: seconds - self.first[pid].get(key, 0) for key, seconds in self.last[pid].items()}
            for (_, group), seconds in used.items():
                groups[f"{program}/{group}"] += seconds
            groups[f"{program}/(exited)"] += max(0, process_seconds(pid) - self.processes[pid] - sum(used.values()))
        return dict(sorted(groups.items(), key=lambda pair: -pair[1]))


def per_gibibyte(seconds: dict[str, float], size: int) -> dict[str, float]:
    """Omits entries that round to zero."""
    scaled = {name: round(value * GIBIBYTE / size, 3) for name, value in seconds.items()}
    return {name: value for name, value in scaled.items() if value}


def cached_bytes(paths: Iterable[Path]) -> int:
    """Bytes of these files in the page cache. Unlike mincore(2), cachestat(2) needs no mapping, so it raises no event."""
    pages = 0
    for path in paths:
        whole_file, counts = (ctypes.c_uint64 * 2)(), (ctypes.c_uint64 * 5)()
        with contextlib.suppress(FileNotFoundError), path.open("rb", buffering=0) as file:
            if LIBC.syscall(SYS_CACHESTAT, file.fileno(), whole_file, counts, 0) != 0:
                raise OSError(ctypes.get_errno(), "cachestat, which needs Linux 6.5", str(path))
        pages += counts[0]
    return pages * mmap.PAGESIZE


def prepare(blobs: Iterable[str], memory: int) -> None:
    """Gives every measurement the same start: nothing dirty, the registry's blobs cached, and free memory that is backed.

    A virtual machine may return free pages to its host, which makes their next use up to ten times as expensive. Without
    this, the side that happened to run right after memory was freed would win.
    """
    os.sync()
    with open(os.devnull, "wb") as sink:
        for blob in blobs:
            with open(blob, "rb") as file:
                while os.sendfile(sink.fileno(), file.fileno(), None, GIBIBYTE):
                    pass
    mmap.mmap(-1, memory, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()


def back_large_pages(memory: int) -> None:
    """Follows `prepare` for a large file. Its page cache uses large folios, which come from other free lists than single pages."""
    with mmap.mmap(-1, memory, flags=mmap.MAP_PRIVATE) as pages:
        pages.madvise(mmap.MADV_HUGEPAGE)
        pages.madvise(MADV_POPULATE_WRITE)
