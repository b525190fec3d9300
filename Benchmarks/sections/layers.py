"""A small update of an image that containerd has unpacked, and an image of 40 layers, beside overlayfs."""

import copy
import io
import os
import random
import tarfile
import time
from collections.abc import Callable
from pathlib import Path

import hosts
import rig
from bench import MEBIBYTE, Bench
from report import Run
from rig import images
from rig.container_host import Host, index
from rig.cri import Containerd
from rig.memory_registry import Image, Layer

DEPTH = 40
# In a recipe of `rig.images`, the layer above the base.
RUNTIME = 1
STARTS = 9


def disk_bytes(directory: Path) -> int:
    """Of the whole file system, so that files count that are deleted and still open."""
    os.sync()
    status = os.statvfs(directory)
    return (status.f_blocks - status.f_bfree) * status.f_frsize


def download(node: Host | Containerd, image: Image) -> Run:
    sent, disk = hosts.registry().sent.total(), disk_bytes(node.directory)
    if isinstance(node, Host):
        node.containerd.pull(image)
        node.await_complete(image)
    else:
        node.pull(image)
    return {"received_bytes": hosts.registry().sent.total() - sent, "disk_bytes": disk_bytes(node.directory) - disk}


def update(bench: Bench) -> None:
    base, generator = hosts.real_image("node", bench.cache), random.Random(1)
    old, plain, indexed = (hosts.above(base, tag, generator.randbytes(MEBIBYTE)) for tag in ("old", "plain", "indexed"))
    updates = {"unindexed": plain, "indexed": index(indexed, base)}
    with hosts.overlayfs() as containerd:
        containerd.pull(old)
        baselines = {name: download(containerd, image) for name, image in updates.items()}
    for engine in hosts.ENGINES:
        with hosts.chunkd(engine) as host:
            with host.agent_stopped():
                host.containerd.pull(old)
            for name, image in updates.items():
                bench.record(f"{name} {engine}", download(host, image), baselines[name])


def split(layer: Layer, count: int) -> list[Layer]:
    """Layers with equally many of its entries. Each lists the directories on its way, as a build step's layer does."""
    with tarfile.open(fileobj=io.BytesIO(layer.blob)) as archive:
        entries = {entry.name: (entry, file.read() if entry.isreg() and (file := archive.extractfile(entry)) else b"") for entry in archive}
    for name, (entry, _) in entries.items():
        # A hard link cannot lead to another layer.
        if entry.islnk():
            entries[name] = copy.copy(entries[entry.linkname][0]), entries[entry.linkname][1]
            entries[name][0].name = name
    names = list(entries)
    parts = (names[number * len(names) // count:(number + 1) * len(names) // count] for number in range(count))
    return [Layer.of_entries(entries[name] for name in [*map(str, reversed(Path(part[0]).parents[:-1])), *part]) for part in parts]


def each_file(root: Path, names: list[str], call: Callable[[str, int], object]) -> float:
    """Microseconds per file."""
    directory = os.open(root, os.O_PATH)
    start = time.monotonic()
    for name in names:
        call(name, directory)
    seconds = time.monotonic() - start
    os.close(directory)
    return round(seconds * 1e6 / len(names), 2)


def page_cache_bytes() -> int:
    lines = Path("/proc/meminfo").read_text(encoding="ascii").splitlines()
    return sum(int(line.split()[1]) << 10 for line in lines if line.startswith(("Cached:", "Buffers:")))


def start_and_look(containerd: Containerd, image: Image, names: list[str]) -> Run:
    """The first stat in a new container searches the layers. Later calls find the file in the overlay's cache."""
    def stat(name: str, directory: int) -> None:
        os.stat(name, dir_fd=directory)

    def open_and_close(name: str, directory: int) -> None:
        os.close(os.open(name, os.O_RDONLY, dir_fd=directory))

    start = time.time()
    with containerd.container(image, ["bash", "-ec", '"$@"; exec sleep infinity', "-", *images.RECIPES["node"].command]) as container:
        run: Run = {"seconds": round(container.await_ready() - start, 3)}
        for key, call in (("first_stat", stat), ("stat", stat), ("open", open_and_close)):
            cached = page_cache_bytes()
            run[f"{key}_microseconds"] = each_file(container.root, names, call)
            run.setdefault("cached_bytes", page_cache_bytes() - cached)
    return run


def deep(bench: Bench) -> None:
    layers = list(hosts.real_image("node", bench.cache).layers)
    layers[RUNTIME:RUNTIME + 1] = split(layers[RUNTIME], DEPTH - len(layers) + 1)
    image = hosts.registry().push("node:deep", layers)
    with hosts.overlayfs() as overlayfs:
        overlayfs.pull(image)
        with overlayfs.files(image.chains[-1]) as root:
            names = sorted(rig.run("find", "usr", "-type", "f", cwd=root).splitlines())
        for engine in hosts.ENGINES:
            with hosts.chunkd(engine) as host:
                host.containerd.pull(image)
                host.await_complete(image)
                sides = host.containerd, overlayfs
                # This also starts the pod and fills the caches.
                bench.record(f"first {engine}", *(start_and_look(side, image, names) for side in sides))
                os.sync()
                for _ in range(STARTS):
                    bench.record(engine, *(start_and_look(side, image, names) for side in sides))
