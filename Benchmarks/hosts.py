"""Single nodes on loopback with each engine, and the baseline beside them, for the sections about layers."""

import contextlib
import functools
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import rig
from rig import images
from rig.container_host import Host, index
from rig.cri import Containerd
from rig.memory_registry import Image, Layer, MemoryRegistry, layers_of

# As `chunkctl stat` names them.
NAMES = {"fanotify": "fanotify", "fuse": "fuse", "loop": "fuse, with loop devices", "tree": "fuse, without EROFS"}
ENGINES = [name for name in NAMES if os.environ.get("CHUNKD_ENGINE", "auto") in (name, "auto")]
SLEEP = ["bash", "-c", "echo ready; exec sleep infinity"]
DISK = Path(rig.WORK, "disk")


@functools.cache
def registry() -> MemoryRegistry:
    return MemoryRegistry()


@functools.cache
def real_image(name: str, cache: Path) -> Image:
    """One of `images.RECIPES`, with an index."""
    return index(registry().push(f"{name}:base", layers_of(images.layout(name, cache))))


def above(base: Image, tag: str, content: bytes) -> Image:
    """An image with one more layer, which has the file `/data`."""
    return registry().push(f"{base.repository}:{tag}", [*base.layers, Layer.of_files({"data": content})])


@contextlib.contextmanager
def chunkd(engine: str) -> Iterator[Host]:
    with Host(DISK / engine, registry(), engine) as host:
        if (chosen := host.request("/v1/stat")["reads"]["engine"]) != NAMES[engine]:
            raise rig.Failed(f"expected {engine}, and chunkgate uses {chosen}")
        yield host


@contextlib.contextmanager
def overlayfs() -> Iterator[Containerd]:
    with Containerd(DISK / "overlayfs", registry()) as containerd:
        yield containerd
    shutil.rmtree(DISK / "overlayfs")


def stored_files(directory: Path) -> list[Path]:
    """Without those of the file systems that are mounted there. containerd may be removing some meanwhile."""
    found: list[Path] = []
    mounts = set(rig.mounts_beneath(str(directory)))
    for folder, folders, names in os.walk(directory):
        folders[:] = [name for name in folders if f"{folder}/{name}" not in mounts]
        found += [path for name in names if not (path := Path(folder, name)).is_symlink() and path.is_file()]
    return found
