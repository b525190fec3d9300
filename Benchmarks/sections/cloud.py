"""The first nodes of a rollout with the chart's settings, beside containerd at its fastest and with its defaults."""

import contextlib
import datetime
import functools
import json
import os
import re
import shutil
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import cloud_disk
import hosts
import rig
from bench import Bench, Image
from cloud_nodes import CHART_SETTINGS, RANGE_BYTES, WITHOUT_INDEXER, CloudRuntime, DockerRuntime, start_indexer
from report import Run, show
from rig import usage
from rig.shaped import REGIONAL, UNLIMITED, Shape
from roles import RoleTimes
from rows import HEADLINES, CloudCase
from testbed import Testbed

FIRST, SECOND = 1, 2
TIMEOUT = 900
# For nodes that begin together, the registry's link has 1 Gbit/s.
TOGETHER, SHARED_LINK = 3, Shape(20, 90_000_000, 125_000_000)


@contextlib.contextmanager
def cold_start(runtime: CloudRuntime, image: Image, case: CloudCase) -> Iterator[tuple[Run, float]]:
    """Yields the result and the time at which the pull began. On a cloud disk, the neighbor runs until the block ends."""
    testbed, node = runtime.testbed, runtime.node
    runtime.activate()
    usage.prepare(image.blobs, min(8 * image.size, 10 * usage.GIBIBYTE))
    received, cpu = testbed.received_bytes(node), RoleTimes(testbed, [node])
    with cloud_disk.neighbor(testbed.node_directory(node)) if case.has_cloud_disk else contextlib.nullcontext(Run()) as fsyncs:
        began = time.time()
        pulled, ran = runtime.pull(image), runtime.run(image)
        run: Run = {"seconds": round(pulled + ran, 3), "pull_seconds": round(pulled, 3), **cpu.so_far(),
                    "image_bytes": image.size, "received_bytes": testbed.received_bytes(node) - received}
        yield run, began
    run |= fsyncs


def new_runtime(testbed: Testbed, node: int, snapshotter: str, case: CloudCase) -> CloudRuntime:
    return (DockerRuntime if case.uses_docker else CloudRuntime)(testbed, node, snapshotter)


def disk_limits(testbed: Testbed, case: CloudCase) -> contextlib.AbstractContextManager[None]:
    """For the timed phases, since the limits would only prolong the others."""
    return cloud_disk.limited(testbed.directory) if case.has_cloud_disk else contextlib.nullcontext()


def registry_traffic(testbed: Testbed, image: Image) -> Run:
    sizes = [found.size for found in testbed.registry.responses(0, time.monotonic()) if image.repository in found.path]
    return {"copies": round(sum(sizes) / image.size, 4), "requests": len(sizes)}


def warm_start(runtime: CloudRuntime, image: Image) -> float:
    return round(runtime.run(image), 3)


@functools.cache
def baseline(bench: Bench, case: CloudCase, snapshotter: str, _round: int) -> Run:
    """The sections of one run that differ only in the engine share it."""
    image = bench.real_image(case.image, is_indexed=False)
    with cloud_disk.new_disk(), Testbed(bench, 1, REGIONAL) as testbed:
        runtime = new_runtime(testbed, FIRST, snapshotter, case)
        with disk_limits(testbed, case), cold_start(runtime, image, case) as (run, _):
            run |= registry_traffic(testbed, image)
        run["warm_seconds"] = warm_start(runtime, image)
        # After a conflict in its settings, containerd silently pulls without its transfer service, and so without ranges.
        has_ranges = snapshotter == "erofs" and not case.uses_docker and max(map(os.path.getsize, image.blobs)) > RANGE_BYTES
        if has_ranges and run["requests"] <= len(image.blobs) + 3:
            raise rig.Failed("containerd did not fetch layers in ranges")
    return show(f"containerd with {snapshotter}", run)


def await_index(testbed: Testbed, image: Image) -> float:
    """The time at which the indexer logged it, which may be before the first start has ended."""
    def lines() -> list[str]:
        logged = (testbed.directory / "indexer.log").read_text().split("\n")[:-1]
        return [line for line in logged if image.repository in line and re.search("index created|indexing failed", line)]

    rig.until(TIMEOUT, "the image is indexed", lines)
    if "indexing failed" in (line := lines()[0]):
        raise rig.Failed(line)
    return datetime.datetime.fromisoformat(json.loads(line)["time"]).timestamp()


def require_engine(testbed: Testbed, node: int, image: Image, engine: str) -> None:
    if (chosen := testbed.control(node, "stat")["reads"]["engine"]) != hosts.NAMES[engine]:
        raise rig.Failed(f"expected {engine}, and chunkgate uses {chosen}")
    if image.repository not in json.dumps(testbed.control(node, "images")):
        raise rig.Failed(f"chunkd left {image.repository} to containerd")


def peak_memory(testbed: Testbed, indexer: int) -> Run:
    """Of the node that needed more."""
    peaks = [[rig.memory(pid)["VmHWM"] << 10 for pid in testbed.daemons(node)] for node in (FIRST, SECOND)]
    return {"agent_bytes": max(agent for agent, *_ in peaks), "gate_bytes": max(sum(others) for _, *others in peaks),
            "indexer_bytes": rig.memory(indexer)["VmHWM"] << 10}


def keep_logs(testbed: Testbed, section: str) -> None:
    kept = Path(rig.TOP, ".build/logs", section)
    kept.mkdir(parents=True, exist_ok=True)
    for log in [*testbed.directory.glob("n*/*.log"), *testbed.directory.glob("indexer.log")]:
        shutil.copy(log, kept / f"{log.parent.name}-{log.name}")


def roll_out(testbed: Testbed, image: Image, case: CloudCase, engine: str) -> dict[str, Run]:
    """The results by the name of their sample."""
    indexer = start_indexer(testbed)
    runtimes = {node: new_runtime(testbed, node, "chunkd", case) for node in (FIRST, SECOND)}
    with disk_limits(testbed, case):
        with cold_start(runtimes[FIRST], image, case) as (first, began):
            require_engine(testbed, FIRST, image, engine)
        index = {"seconds": round(await_index(testbed, image) - began, 3)}
    testbed.wait_until_complete(FIRST, TIMEOUT)
    testbed.drop_page_cache(FIRST)
    with disk_limits(testbed, case), cold_start(runtimes[SECOND], image, case) as (second, began):
        require_engine(testbed, SECOND, image, engine)
        testbed.wait_until_complete(SECOND, TIMEOUT, is_verified=False)
        resident = {"seconds": round(time.time() - began, 3)}
        testbed.wait_until_complete(SECOND, TIMEOUT)
        complete = {"seconds": round(time.time() - began, 3), "sources": testbed.bytes_by_source(SECOND)}
    return {"first": first, "index": index, "second": second, "resident": resident, "complete": complete,
            "costs": registry_traffic(testbed, image) | peak_memory(testbed, indexer),
            "warm": {"seconds": warm_start(runtimes[SECOND], image)}}


def two_nodes(bench: Bench, case: CloudCase, engine: str, programs: str | None = None) -> dict[str, Run]:
    with cloud_disk.new_disk(), Testbed(bench, 2, REGIONAL, engine, CHART_SETTINGS, programs, zones="a") as testbed:
        try:
            results = roll_out(testbed, bench.real_image(case.image, is_indexed=False), case, engine)
        finally:
            keep_logs(testbed, case.section(engine) + ("-previous" if programs else ""))
    return {name: show(name, run) for name, run in results.items()}


@functools.cache
def traced_image(bench: Bench, name: str) -> Image:
    """An indexed image with the trace of one start, on a node of its own."""
    image, trace = bench.real_image(name, owner="traced"), Path(rig.WORK, "start.trace")
    with cloud_disk.new_disk(), Testbed(bench, 1, UNLIMITED, None, WITHOUT_INDEXER, zones="a") as testbed:
        runtime, directory = CloudRuntime(testbed, FIRST, "chunkd"), testbed.node_directory(FIRST)
        log, reference = directory / "record.log", image.reference(testbed.registry.host)
        recorder = rig.Process([f"{rig.PROGRAMS}/chunkctl", "trace", "record", reference, "--file", trace, "--config",
                                directory / "config.yaml", "--", "sh", "-c", f"echo begun; exec sleep {TIMEOUT}"], log)
        testbed.clients.callback(recorder.stop)
        rig.until(TIMEOUT, "the recording begins", lambda: "begun" in log.read_text() or recorder.child.poll() is not None)
        runtime.pull(image)
        runtime.run(image)
        recorder.child.send_signal(signal.SIGINT)
        if recorder.child.wait(TIMEOUT) != 0:
            raise rig.Failed(log.read_text())
    # The testbed's registry takes no uploads.
    bench.chunkctl("trace", "attach", image.reference(bench.storage.host), trace, "--plain-http")
    return image


def without_indexer(bench: Bench, case: CloudCase, engine: str, name: str) -> Run:
    """The first node's start: `alone` without an index, `indexed` with one from a pipeline, or `traced` with a trace too."""
    image = traced_image(bench, case.image) if name == "traced" else bench.real_image(case.image, name == "indexed")
    with cloud_disk.new_disk(), Testbed(bench, 1, REGIONAL, engine, WITHOUT_INDEXER, zones="a") as testbed:
        with cold_start(CloudRuntime(testbed, FIRST, "chunkd"), image, case) as (run, _):
            require_engine(testbed, FIRST, image, engine)
        keep_logs(testbed, f"{case.section(engine)}-{name}")
        if name == "traced":
            log = testbed.node_directory(FIRST) / "agent.log"
            rig.until(TIMEOUT, "the trace is replayed", lambda: '"access trace replayed"' in log.read_text())
    return show(name, run)


@functools.cache
def together(bench: Bench, case: CloudCase, engine: str | None, _round: int) -> Run:
    """The time until the last node is ready. Without an engine, for the fastest containerd."""
    image = bench.real_image(case.image, is_indexed=False)
    with (cloud_disk.new_disk(), ThreadPoolExecutor(TOGETHER) as pool,
          Testbed(bench, TOGETHER, SHARED_LINK, engine, CHART_SETTINGS if engine else "", zones="a") as testbed):
        if engine:
            start_indexer(testbed)
        runtimes = [CloudRuntime(testbed, node, "chunkd" if engine else "erofs") for node in range(1, TOGETHER + 1)]
        usage.prepare(image.blobs, min(TOGETHER * 8 * image.size, 10 * usage.GIBIBYTE))
        cpu = RoleTimes(testbed, range(1, TOGETHER + 1))
        seconds = max(pool.map(lambda runtime: runtime.pull(image) + runtime.run(image), runtimes))
        return show("together", {"seconds": round(seconds, 3)} | cpu.so_far() | registry_traffic(testbed, image))


def above_warm(results: dict[str, Run]) -> Run:
    return {"seconds": round(results["second"]["seconds"] - results["warm"]["seconds"], 3)}


def measure(case: CloudCase, engine: str, bench: Bench) -> None:
    results = two_nodes(bench, case, engine)
    if bench.previous:
        bench.record("above warm", above_warm(results), above_warm(two_nodes(bench, case, engine, bench.previous)))
    if case in HEADLINES.values():
        results["traced"] = without_indexer(bench, case, engine, "traced")
    if case.is_ordinary:
        results |= {name: without_indexer(bench, case, engine, name) for name in ("alone", "indexed")}
        bench.record("together", together(bench, case, engine, bench.round), together(bench, case, None, bench.round))
    sides = [baseline(bench, case, snapshotter, bench.round) for snapshotter in ("erofs", "overlayfs")]
    for name, run in results.items():
        fastest, default = (comparable(name, side) for side in sides)
        bench.samples.setdefault(name, []).append({"chunkd": run, "baseline": fastest, "default": default})


def comparable(name: str, side: Run) -> Run:
    """The part of containerd's run that corresponds to one of chunkd's samples."""
    # Without chunkd, each of the two nodes downloads the image.
    return {"costs": {"copies": 2 * side["copies"]}, "warm": {"seconds": side["warm_seconds"]}}.get(name, side)
