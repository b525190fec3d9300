"""A node reads a large file from a peer."""

import contextlib
import os
import statistics
import subprocess
import time
from collections.abc import Iterator

import report
from bench import LARGE_FILE, Bench
from report import Run, median, show
from rig import usage
from rig.shaped import UNLIMITED, ShapedRegistry
from testbed import Testbed
from tuning import streams

# Two for each node, since both nodes share the machine's CPUs.
BUSY_LOOPS_PER_CPU = 4


@contextlib.contextmanager
def saturated_cpus() -> Iterator[None]:
    # In the session of the nodes: with autogroups, the kernel divides CPU time between sessions first.
    loops = [subprocess.Popen(["timeout", "--foreground", "600", "sh", "-c", "while :; do :; done"])
             for _ in range(BUSY_LOOPS_PER_CPU * len(os.sched_getaffinity(0)))]
    try:
        yield
    finally:
        for loop in loops:
            loop.terminate()
        for loop in loops:
            loop.wait()


def read_from_peer(bench: Bench, is_saturated: bool, reader: int = 3) -> Run:
    """A node reads the raw image, of which node 1 has every chunk. Node 3 is in its zone. The registry is unlimited."""
    image = bench.large_file("raw")
    with Testbed(bench, 3, UNLIMITED) as testbed:
        reference = image.reference(testbed.registry.host)
        streams.read_file("read", testbed.mount(1, reference) / "data")
        testbed.wait_until_complete(1)
        usage.prepare(image.blobs, streams.MEMORY)
        with saturated_cpus() if is_saturated else contextlib.nullcontext():
            start = time.monotonic()
            file = testbed.mount(reader, reference) / "data"
            server, client = (usage.ThreadTimes(testbed.daemons(node)) for node in (1, reader))
            seconds = streams.read_file("read", file)["seconds"]
            serving, receiving = (usage.per_gibibyte(threads.stop(), LARGE_FILE) for threads in (server, client))
        streams.check_content(bench, file)
        sources = testbed.bytes_by_source(reader)
        return show("from a peer, saturated" if is_saturated else "from a peer", {
            "share": round(sources.get("peer", 0) / sum(sources.values()), 4), "seconds": round(seconds, 3), "sources": sources,
            "registry": testbed.registry.traffic(start), "threads_s_per_gib": receiving, "server_threads_s_per_gib": serving})


def incompressible(bench: Bench) -> None:
    """A reader in another zone has each chunk considered for compression. One in the same zone gets the plain bytes."""
    order = (2, 3) if bench.round % 2 else (3, 2)
    runs = {reader: read_from_peer(bench, is_saturated=False, reader=reader) for reader in order}
    bench.record("read", runs[2], runs[3])


def saturated(bench: Bench, rounds: int) -> None:
    runs = [read_from_peer(bench, is_saturated=True) for _ in range(rounds)]
    report.result("share of an image from a complete peer while the CPUs are saturated", median(runs, "share"), "≥ 0.95",
                  f"least {min(run['share'] for run in runs):.2f}")


def stages(bench: Bench, rounds: int) -> None:
    """CPU time by thread group on each path of a large file, and the busiest group that cannot use more cores."""
    paths: dict[str, list[dict[str, float]]] = {"raw": [], "zstd": [], "from a peer": [], "serving a peer": []}
    with ShapedRegistry(bench.storage, UNLIMITED) as registry:
        for _ in range(rounds):
            for compression in ("raw", "zstd"):
                paths[compression].append(streams.cold_read(bench, registry, "read", compression)["threads_s_per_gib"])
            run = read_from_peer(bench, is_saturated=False)
            paths["from a peer"].append(run["threads_s_per_gib"])
            paths["serving a peer"].append(run["server_threads_s_per_gib"])
    medians: dict[str, dict[str, float]] = {}
    for path, runs in paths.items():
        groups = {group: statistics.median(run.get(group, 0) for run in runs) for group in set().union(*runs) - {"reader"}}
        medians[path] = show(f"median s/GiB, {path}", dict(sorted(groups.items(), key=lambda pair: -pair[1])))
    seconds, group, path = max((seconds, group, path) for path, groups in medians.items() for group, seconds in groups.items()
                               if not usage.SCALING_GROUPS.fullmatch(group))
    report.result("CPU of the busiest stage that cannot use more cores", seconds, "≤ 0.2 s/GiB", f"{group}, {path}")
