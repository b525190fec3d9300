"""The page cache of eight services on one base, and a container's working set, beside overlayfs."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hosts
import rig
from bench import Bench
from report import Run
from rig import images, usage
from rig.container_host import Host, index
from rig.cri import Container, Containerd
from rig.memory_registry import Image
from testbed import evict

SERVICES = 8
SERVICE = ["bash", "-ec", '"$@"; exec sleep infinity', "-", *images.RECIPES["python"].command]
# chunkgate drops the cached pages of a complete layer's backing file every 5 s, from 15 s after its mount.
SETTLE_SECONDS = 21
# For each node. If memory runs short, the kernel takes the idle containers' pages first.
FREE_BYTES = 3 << 30
READ_BYTES = 100_000_000


def memory(container: Container) -> dict[str, int]:
    """Its page cache, and its working set as the kubelet computes it."""
    groups = dict(line.split(":", 2)[1:] for line in Path(f"/proc/{container.pid}/cgroup").read_text().splitlines())
    is_v1 = "memory" in groups
    group = Path(f"/sys/fs/cgroup/memory{groups['memory']}" if is_v1 else f"/sys/fs/cgroup{groups['']}")
    fields = {name: int(value) for name, value in map(str.split, (group / "memory.stat").read_text().splitlines())}
    used = int((group / ("memory.usage_in_bytes" if is_v1 else "memory.current")).read_text())
    return {"cache": fields["cache" if is_v1 else "file"], "working set": used - fields["inactive_file"]}


def start(containerd: Containerd, image: Image, command: list[str]) -> Container:
    container = containerd.run(image, command)
    container.await_ready()
    return container


def from_cold(node: Host | Containerd, started: list[Image], command: list[str], field: str) -> Run:
    """Starts containers on a node that has their images, and nothing of them cached or mounted."""
    containerd = node.containerd if isinstance(node, Host) else node
    containerd.remove_pods()
    if isinstance(node, Host):
        node.power_off()
        node.power_on()
    os.sync()
    evict(hosts.stored_files(node.directory))
    containers = [start(containerd, image, command) for image in started]
    at_once = sum(memory(container)[field] for container in containers)
    time.sleep(SETTLE_SECONDS)
    return {"bytes": sum(memory(container)[field] for container in containers), "at_once_bytes": at_once}


def after_lazy_start(host: Host, services: list[Image]) -> Run:
    """The pages that chunkgate has written are not charged to the containers, so all cached files of chunkd are added."""
    containers = []
    for image in services:
        host.containerd.pull(image)
        containers.append(start(host.containerd, image, SERVICE))
    started = time.monotonic()
    for image in services:
        host.await_complete(image)
    hydration = time.monotonic() - started
    time.sleep(max(60 - hydration, SETTLE_SECONDS))
    charged, stored = sum(memory(container)["cache"] for container in containers), usage.cached_bytes(hosts.stored_files(host.state))
    return {"bytes": charged + stored, "containers_bytes": charged, "stored_bytes": stored, "seconds": round(time.monotonic() - started)}


def reader(containerd: Containerd, image: Image) -> list[str]:
    """A command that reads the first 100 MB of the image's largest files, three times."""
    with containerd.files(image.chains[-1]) as root:
        files = sorted(((path.stat().st_size, f"/{path.relative_to(root)}") for path in hosts.stored_files(root)), reverse=True)
    commands, left = [], READ_BYTES
    for size, name in files:
        if left > 0:
            commands.append(f"head -c {min(size, left)} '{name}'")
            left -= size
    return ["bash", "-ec", f"for _ in 1 2 3; do {'; '.join(commands)}; done >/dev/null; echo ready; exec sleep infinity"]


def measure(bench: Bench) -> None:
    base = hosts.real_image("python", bench.cache)
    services = [index(hosts.above(base, f"service{number}", b"service %d" % number), base) for number in range(SERVICES)]
    with hosts.overlayfs() as containerd:
        for image in services:
            containerd.pull(image)
        read = reader(containerd, services[0])
        cache, working_set = from_cold(containerd, services, SERVICE, "cache"), from_cold(containerd, services[:1], read, "working set")

    def of_engine(engine: str) -> None:
        with hosts.chunkd(engine) as host:
            lazy, complete = after_lazy_start(host, services), from_cold(host, services, SERVICE, "cache")
            # The services read the same files on every side.
            if (least := min(lazy["containers_bytes"], complete["bytes"])) < 0.9 * cache["bytes"]:
                raise rig.Failed(f"{engine}: only {least} bytes are cached, so the kernel has reclaimed the containers' pages")
            bench.record(f"lazy {engine}", lazy, cache)
            bench.record(f"complete {engine}", complete, cache)
            bench.record(f"working set {engine}", from_cold(host, services[:1], read, "working set"), working_set)

    usage.prepare([], len(hosts.ENGINES) * FREE_BYTES)
    # Most of the time is spent waiting, and nothing is timed.
    with ThreadPoolExecutor(len(hosts.ENGINES)) as pool:
        list(pool.map(of_engine, hosts.ENGINES))
