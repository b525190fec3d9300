"""A Docker build on a pulled base with many files, beside Docker with overlayfs."""

import functools
import random
import time

import hosts
import rig
from bench import Bench
from rig import docker
from rig.container_host import index
from rig.memory_registry import Image, Layer

FILES, STEPS = 30_000, 8


@functools.cache
def base() -> Image:
    block = random.Random(1).randbytes(1000) * 5
    libraries = Layer.of_files({f"libraries/{number // 50}/{number}": block + b"%d" % number for number in range(FILES)})
    return index(hosts.registry().push("build-base:1", [docker.shell_layer(), libraries]))


def build(daemon: docker.Docker) -> tuple[float, object]:
    """The seconds of the first build with steps, and their layers."""
    reference = base().reference
    daemon("pull", "--quiet", reference)
    daemon.run(reference, "find /libraries -type f | xargs cat >/dev/null")
    daemon.build("labeled", f"FROM {reference}\nLABEL started=yes\n")
    rig.run("sync")
    start = time.monotonic()
    daemon.build("built", f"FROM {reference}\n" + "".join(f"RUN echo {number} >/note-{number}\n" for number in range(STEPS)))
    return round(time.monotonic() - start, 3), daemon.layers("built")[-STEPS:]


def measure(bench: Bench) -> None:
    with hosts.overlayfs() as containerd, docker.Docker(containerd, []) as daemon:
        baseline, expected = build(daemon)
    for engine in ("fanotify", "loop"):
        with hosts.chunkd(engine) as host, docker.on_chunkd(host) as daemon:
            seconds, layers = build(daemon)
        if layers != expected:
            raise rig.Failed(f"the layers are {layers}, and with overlayfs {expected}")
        bench.record(engine, {"seconds": seconds}, {"seconds": baseline})
