"""One node reads a large file, beside floor_cold.c."""

import contextlib
import ctypes
import functools
import json
import os
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import rig
from bench import LARGE_FILE, Bench
from report import Run, show
from rig import usage
from rig.shaped import DISTANT, UNLIMITED, ShapedRegistry

# The arguments of large_reader.c, by way of reading; `chunkctl prefetch` is the fourth way.
READERS = {"read": ("read", 1), "mmap": ("mmap", 1), "threads": ("read", 16)}
WAYS = [*READERS, "prefetch"]
# Two copies in the page cache, and the daemons' buffers.
MEMORY = 3 * LARGE_FILE
MS_RDONLY = 1


@functools.cache
def program(name: str) -> str:
    path = f"{rig.BIN}/{name}"
    rig.run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", path, Path(__file__).with_name(f"{name}.c"), "-lcrypto")
    return path


def read_file(way: str, path: Path) -> Run:
    return dict(json.loads(rig.run(program("large_reader"), *READERS[way], path)))


def check_content(bench: Bench, path: Path) -> None:
    """A raw blob of a single file is that file."""
    rig.run("cmp", path, bench.storage.data_file(bench.storage.layer("raw", ".blob.")))


class HashingNode(rig.Node):
    """Its chunkgate has the option --hashing."""

    def __init__(self, host: str, hashing: str) -> None:
        self.hashing = hashing
        super().__init__([host])

    def command(self, program: str, *arguments: object) -> list[str]:
        options = ["--hashing", self.hashing] if program == "chunkgate" else []
        return list(super().command(program, *arguments, *options))


def cold_read(bench: Bench, registry: ShapedRegistry, way: str, compression: str = "raw", settle_seconds: int = 0,
              hashing: str = "auto") -> Run:
    """A new node mounts the image, which is not timed, and reads it. CPU time counts until the data is durable.

    chunkgate drops its copy of the data from the page cache some time after the read, for which this waits up to `settle_seconds`.
    """
    image = bench.large_file(compression)
    program("large_reader")
    with HashingNode(registry.host, hashing) as node:
        # Before the mount, which starts the countdown to hydration.
        usage.prepare(image.blobs, MEMORY)
        usage.back_large_pages(MEMORY)
        file = Path(node.mount(image.reference(registry.host)), "data")
        threads, start = usage.ThreadTimes([node.agent.pid, *node.gate_pids()]), time.monotonic()
        if way == "prefetch":
            node.control("prefetch", image.reference(registry.host))
            reader = {"seconds": time.monotonic() - start, "cpu": 0.0}
        else:
            reader = read_file(way, file)
        end = time.monotonic()
        cached = cached_share(node, file)
        wait_until_complete(node)
        settled, deadline = cached_share(node, file), end + settle_seconds
        while settled > 1.1 and time.monotonic() < deadline:
            time.sleep(0.1)
            settled = cached_share(node, file)
        cpu = usage.per_gibibyte(threads.stop() | {"reader": reader["cpu"]}, LARGE_FILE)
        if compression == "raw":
            check_content(bench, file)
        return show(f"chunkd, {way}, {compression}, {hashing} hashing", {
            "seconds": round(reader["seconds"], 3), **registry.traffic(start, end), "misses": node.stat()["reads"]["misses"],
            "page_cache_at_once": cached, "page_cache": settled, "peak_mib": rig.memory(node.agent.pid)["VmHWM"] >> 10,
            "cpu_s_per_gib": round(sum(cpu.values()), 3), "threads_s_per_gib": cpu})


def cached_share(node: rig.Node, file: Path) -> float:
    """The page cache of the mounted file and of the blob beneath it, per byte of the file that is cached.

    Dividing by the file's size would credit chunkd with what the machine reclaims from both copies. A prefetch has only the blob.
    """
    mounted, beneath = usage.cached_bytes([file]), usage.cached_bytes(Path(node.state, "gate/blobs").glob("*/data"))
    return round((mounted + beneath) / (mounted if mounted > LARGE_FILE // 100 else LARGE_FILE), 3)


def wait_until_complete(node: rig.Node) -> None:
    def is_complete() -> bool:
        # Each question costs chunkd CPU time that is being measured.
        time.sleep(0.2)
        return bool(node.stat()["graduatedBlobs"])
    rig.until(120, "the blob is complete", is_complete)


@functools.cache
def bootstrap(bench: Bench) -> str:
    """A copy of the EROFS metadata that chunkgate mounts for the raw image."""
    with rig.Node([bench.storage.host]) as node:
        node.mount(bench.large_file("raw").reference(bench.storage.host))
        return str(shutil.copy(next(Path(node.state, "gate/images").glob("*/bootstrap.erofs")), rig.WORK))


@contextlib.contextmanager
def unguarded_mount(bench: Bench) -> Iterator[tuple[Path, Path]]:
    """Mounts the raw image as chunkgate does, over an empty sparse file. Yields that file and the mounted one."""
    device, target, metadata = Path(rig.WORK, "floor-blob"), Path(rig.WORK, "floor-mount"), bootstrap(bench)
    target.mkdir(exist_ok=True)
    with device.open("xb") as file:
        file.truncate(LARGE_FILE)
    before = set(Path("/sys/class/bdi").glob("erofs-*"))
    # mount(8) would put a loop device in between.
    if usage.LIBC.mount(os.fsencode(metadata), bytes(target), b"erofs", MS_RDONLY, b"device=" + bytes(device)) != 0:
        raise OSError(ctypes.get_errno(), "cannot mount EROFS from a file, which needs Linux 6.12")
    try:
        new = set(Path("/sys/class/bdi").glob("erofs-*")) - before
        if len(new) == 1:
            # The default of chunkgate's --read-ahead.
            (new.pop() / "read_ahead_kb").write_text("512")
        yield device, target / "data"
    finally:
        rig.run("umount", target)
        device.unlink()


def baseline(bench: Bench, registry: ShapedRegistry, connections: int, last_stage: str) -> Run:
    """floor_cold.c, up to the stage `receive`, `write` or `read`."""
    blob = bench.storage.layer("raw", ".blob.")
    with unguarded_mount(bench) as (device, file):
        files = {"receive": [], "write": [device], "read": [device, file]}[last_stage]
        usage.prepare([bench.storage.data_file(blob)], MEMORY if files else 1)
        usage.back_large_pages(MEMORY if files else 1)
        result = json.loads(rig.run(program("floor_cold"), connections, registry.port, f"/v2/raw/blobs/{blob['digest']}",
                                    LARGE_FILE, *files))
        cached = usage.cached_bytes(files)
        if files:
            check_content(bench, file)
    cpu = usage.per_gibibyte(result["cpu"], LARGE_FILE)
    return show(f"baseline, {connections} connections, up to {last_stage}", {
        "seconds": round(result["seconds"], 3), "page_cache": round(cached / LARGE_FILE, 3),
        "cpu_s_per_gib": round(sum(cpu.values()), 3), "stages_s_per_gib": cpu})


def distant(bench: Bench) -> None:
    """Each way of reading, from a distant registry. A prefetch reads nothing back, so neither does its baseline."""
    bench.large_file("raw")
    with ShapedRegistry(bench.storage, DISTANT) as registry:
        read, written = (baseline(bench, registry, 32, stage) for stage in ("read", "write"))
        for way in WAYS:
            bench.record(way, cold_read(bench, registry, way), written if way == "prefetch" else read)


def near(bench: Bench) -> None:
    """The CPU time of a cold sequential read from an unlimited registry."""
    bench.large_file("raw")
    with ShapedRegistry(bench.storage, UNLIMITED) as registry:
        theirs = baseline(bench, registry, 8, "read")
        # The baseline's time for SHA-256 can only be subtracted from a run that hashes in the same way.
        ours = cold_read(bench, registry, "read", settle_seconds=10, hashing="single")
    hashing = theirs["stages_s_per_gib"]["hash"]
    bench.record("read", *(run | {"without_hash": round(run["cpu_s_per_gib"] - hashing, 3)} for run in (ours, theirs)))
