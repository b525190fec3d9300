"""Reads of data that is on the node, through a container's root file system, beside overlayfs."""

import os
import random
import time
from pathlib import Path

import rig
from bench import Bench
from report import Run
from rig.shaped import UNLIMITED
from runtime import SLEEP, Runtime
from testbed import Testbed, evict

BLOCK = 4096
RANDOM_READS = 2000
REPETITIONS = 3


def random_reads(runtime: Runtime, name: str, seed: int) -> Run:
    path = runtime.bundle / "rootfs" / name
    runtime.testbed.drop_page_cache(runtime.node)
    evict([path])
    blocks = random.Random(seed).sample(range(path.stat().st_size // BLOCK), RANDOM_READS)
    with path.open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        start = time.monotonic()
        for block in blocks:
            os.pread(file.fileno(), BLOCK, block * BLOCK)
        return {"microseconds": round((time.monotonic() - start) * 1e6 / len(blocks), 1), "file": name}


def read_everything(runtime: Runtime, names: list[str]) -> Run:
    paths, buffer, size = [runtime.bundle / "rootfs" / name for name in names], bytearray(1 << 20), 0
    runtime.testbed.drop_page_cache(runtime.node)
    evict(paths)
    start = time.monotonic()
    for path in paths:
        with path.open("rb", buffering=0) as file:
            while count := file.readinto(buffer):
                size += count
    return {"seconds": round(time.monotonic() - start, 3), "files": len(paths), "bytes": size}


def open_everything(runtime: Runtime, names: list[str]) -> Run:
    """Follows `read_everything`, so all metadata is cached."""
    root = os.open(runtime.bundle / "rootfs", os.O_PATH)
    start = time.monotonic()
    for name in names:
        os.stat(name, dir_fd=root)
        os.close(os.open(name, os.O_RDONLY, dir_fd=root))
    seconds = time.monotonic() - start
    os.close(root)
    return {"microseconds": round(seconds * 1e6 / len(names), 2)}


def measure(bench: Bench) -> None:
    image = bench.real_image("python")
    with Testbed(bench, 2, UNLIMITED) as testbed:
        chunkd, overlayfs = sides = Runtime(testbed, 1, "chunkd"), Runtime(testbed, 2, "overlayfs")
        overlayfs.pull(image)
        overlayfs.run(image, SLEEP)
        listing = rig.run("find", "usr", "-type", "f", "-printf", r"%s %p\n", cwd=overlayfs.bundle / "rootfs")
        sizes = {name: int(size) for size, name in (line.split(" ", 1) for line in listing.splitlines())}
        largest = max(sizes, key=sizes.__getitem__)

        # Hydration goes on, but does not finish before the reads do.
        testbed.limit_link(chunkd.node, "40mbit")
        chunkd.pull(image)
        chunkd.run(image, SLEEP)
        Path(chunkd.bundle, "rootfs", largest).read_bytes()
        for seed in range(REPETITIONS):
            before = testbed.control(chunkd.node, "stat")["reads"]
            runs = [random_reads(runtime, largest, seed) for runtime in sides]
            after = testbed.control(chunkd.node, "stat")["reads"]
            runs[0] |= {counter: after[counter] - before[counter] for counter in ("events", "misses")}
            if runs[0]["events"] == 0:
                raise rig.Failed("no read passed through chunkgate, so the layer was already complete")
            bench.record("incomplete", *runs)

        testbed.limit_link(chunkd.node, "off")
        chunkd.complete(image)
        for _ in range(REPETITIONS):
            bench.record("complete", *(read_everything(runtime, sorted(sizes)) for runtime in sides))
            bench.record("open", *(open_everything(runtime, sorted(sizes)) for runtime in sides))
