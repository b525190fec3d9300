"""What a pull, a removal and a restart of the agent cost on a node with 1,000 images on one base, and on one with few."""

import os
import random
import statistics
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import hosts
import rig
from bench import MEBIBYTE, Bench
from report import Run, show
from rig import usage
from rig.container_host import Host, index
from rig.cri import TIMEOUT, Containerd
from rig.memory_registry import Image, Layer

FEW = 10
# CPU time is the mean over this many pulls or removals: from the 11th to the 30th, and the last ones.
WINDOW = 20
REPOSITORIES = 30
RESTARTS = 5


def cpu_milliseconds(node: Host | Containerd, action: Callable[[Image], None], images: list[Image]) -> dict[str, float]:
    """Per image and process."""
    def used() -> dict[str, float]:
        # Work that follows the response counts too.
        time.sleep(1)
        return node.cpu_seconds() if isinstance(node, Host) else {"containerd": usage.process_seconds(node.process.pid)}

    before = used()
    for image in images:
        action(image)
    return {name: round((seconds - before[name]) * 1000 / len(images), 2) for name, seconds in used().items()}


def blocked_read_seconds(host: Host, base: Image) -> float:
    """From the start of the agent until a read returns that has waited for it."""
    content = os.urandom(MEBIBYTE)
    image = index(hosts.above(base, f"cold-{content[:8].hex()}", content), base)
    with hosts.registry().holding(image.layers[-1]):
        host.containerd.pull(image)
        container = host.containerd.run(image, hosts.SLEEP)
        host.kill("chunkd")
    with ThreadPoolExecutor(1) as pool:
        read = pool.submit((container.root / "data").read_bytes)
        # Time for the read to reach chunkgate.
        time.sleep(0.3)
        if read.done():
            raise rig.Failed("the read did not wait for the agent")
        start = time.monotonic()
        host.begin("chunkd")
        if read.result(2 * TIMEOUT) != content:
            raise rig.Failed("the read returned wrong bytes")
        seconds = time.monotonic() - start
    host.containerd.end(container)
    host.containerd.remove(image)
    return round(seconds, 3)


def restarts(host: Host, base: Image) -> list[float]:
    waits = [blocked_read_seconds(host, base) for _ in range(RESTARTS)]
    # The agent looks for peers during its first seconds.
    rig.until(TIMEOUT, "the agent's startup is complete", lambda: "startup complete" in host.log("chunkd").rpartition('"serving"')[2])
    return waits


def fill(node: Host | Containerd, base: Image, builds: list[Image]) -> dict[str, Run]:
    containerd = node.containerd if isinstance(node, Host) else node
    runs: dict[str, Run] = {"pull": {}, "removal": {}, "restart": {}}

    def pull(images: list[Image]) -> None:
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(containerd.pull, images))

    def measure_cpu(stage: str, window: list[Image]) -> None:
        for name, action in (("pull", containerd.pull), ("removal", containerd.remove)):
            runs[name][stage] = show(f"{name}, {stage}", cpu_milliseconds(node, action, window))

    pull(builds[:1])
    pull(builds[1:FEW])
    if isinstance(node, Host):
        node.await_complete(builds[0])
        runs["restart"]["few"] = restarts(node, base)
    # The first pull and removal of a new agent cost more than later ones.
    containerd.pull(builds[-1])
    containerd.remove(builds[-1])
    measure_cpu("few", builds[FEW:FEW + WINDOW])
    pull(builds[FEW:-WINDOW])
    measure_cpu("many", builds[-WINDOW:])
    if isinstance(node, Host):
        pull(builds[-WINDOW:])
        runs["restart"]["many"] = restarts(node, base)
    return runs


def measure(bench: Bench) -> None:
    base, generator = hosts.real_image("node", bench.cache), random.Random(1)
    builds = [hosts.registry().push(f"team/app-{number % REPOSITORIES}:{number}",
                                    [*base.layers, Layer.of_files({"data": generator.randbytes(4096)})]) for number in range(bench.images)]
    with hosts.overlayfs() as containerd:
        baseline = fill(containerd, base, builds)
    for engine in hosts.ENGINES:
        with hosts.chunkd(engine) as host:
            run = fill(host, base, builds)
        for name in ("pull", "removal"):
            bench.record(f"{name} {engine}", run[name] | {"images": bench.images}, baseline[name])
        bench.record(f"restart {engine}", *({"seconds": statistics.median(waits), "all": waits} for waits in
                                            (run["restart"]["many"], run["restart"]["few"])))
