"""Figures of a large file in a cluster."""

import contextlib
import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import streams
from rig import usage
from bench import LARGE_FILE, Bench
from rig.report import Run, median, show
from rig.shaped import DISTANT, UNLIMITED, ShapedRegistry
from testbed import Testbed

# Two for each node, since both nodes share the machine's CPUs.
BUSY_LOOPS_PER_CPU = 4
TOGETHER = 8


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


def read_from_peer(bench: Bench, is_saturated: bool) -> Run:
    """Node 3 reads the raw image, of which node 1, in the same zone, has every chunk. The registry is unlimited."""
    image = bench.large_file("raw")
    with Testbed(bench, 3, UNLIMITED) as testbed:
        streams.read_file("read", testbed.mount(1, image) / "data")
        testbed.wait_until_complete(1)
        usage.prepare(image.blobs, streams.MEMORY)
        with saturated_cpus() if is_saturated else contextlib.nullcontext():
            start = time.monotonic()
            file = testbed.mount(3, image) / "data"
            server, client = (usage.ThreadTimes(testbed.daemons(node)) for node in (1, 3))
            seconds = streams.read_file("read", file)["seconds"]
            serving, receiving = (usage.per_gibibyte(threads.stop(), LARGE_FILE) for threads in (server, client))
        streams.check_content(bench, file)
        sources = testbed.bytes_by_source(3)
        return show("from a peer, saturated" if is_saturated else "from a peer", {
            "share": round(sources.get("peer", 0) / sum(sources.values()), 4), "mb_per_s": streams.speed(seconds), "sources": sources,
            "registry": testbed.registry.traffic(start), "peak_mib": max(bench.peak_mib("peers", testbed.agent(node)) for node in (1, 3)),
            "threads_s_per_gib": receiving, "server_threads_s_per_gib": serving})


def saturated(bench: Bench) -> None:
    runs = [read_from_peer(bench, is_saturated=True) for _ in bench.rounds(3)]
    bench.report.add("share of an image from a complete peer while the CPUs are saturated", median(runs, "share"), "≥ 0.95",
                     f"least {min(run['share'] for run in runs):.2f}", runs=runs)


def stages(bench: Bench) -> None:
    """CPU time by thread group on each path of a large file, and the busiest group that cannot use more cores."""
    paths: dict[str, list[dict[str, float]]] = {"raw": [], "zstd": [], "from a peer": [], "serving a peer": []}
    with ShapedRegistry(bench.storage, UNLIMITED) as registry:
        for _ in bench.rounds(3):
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
    bench.report.add("CPU of the busiest stage that cannot use more cores", seconds, "≤ 0.2 s/GiB", f"{group}, {path}",
                     s_per_gib=medians, scaling_groups=usage.SCALING_GROUPS.pattern)


def read_together(bench: Bench) -> Run:
    image, nodes = bench.large_file("raw"), range(1, TOGETHER + 1)
    with Testbed(bench, TOGETHER, DISTANT) as testbed, ThreadPoolExecutor(TOGETHER) as pool:
        usage.prepare(image.blobs, streams.MEMORY)
        start = time.monotonic()
        list(pool.map(lambda node: streams.read_file("read", testbed.mount(node, image) / "data"), nodes))
        seconds, traffic = time.monotonic() - start, testbed.registry.traffic(start)
        return show("eight nodes", {"copies": round(traffic["bytes"] / image.size, 4), "seconds": round(seconds, 2), **traffic,
                                    "peak_mib": max(bench.peak_mib("eight nodes", testbed.agent(node)) for node in nodes)})


def together(bench: Bench) -> None:
    runs = [read_together(bench) for _ in bench.rounds(3)]
    bench.report.add("eight nodes read 512 MiB at once, registry at 50 ms: registry bytes ÷ image size", median(runs, "copies"), "≤ 1.1",
                     runs=runs)
