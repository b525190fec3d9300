"""Eight new nodes with the default settings start an image at once. Then they start another in turn, and hydrate it.

Each time the registry may send at most 1.1 copies. The nodes share the machine's CPUs with the registry, so its responses
are slow and uneven.
"""

import concurrent.futures
import itertools
import json
import os
import random
import struct
import threading
from pathlib import Path

import rig
from rig.nodes import MEBIBYTE, REGISTRY, Cluster

NODES, LIMIT, PAGE, TIMEOUT = 8, 1.1, 4096, 180


class Image:
    """An image of one file. Its start reads a page of every `stride`-th chunk, in a random order."""

    def __init__(self, cluster: Cluster, name: str, size: int, stride: int) -> None:
        self.cluster, self.name = cluster, name
        generator = random.Random(f"{rig.SEED} {name}")
        self.content = generator.randbytes(size)
        cluster.build(name, size, lambda path, _: Path(path).write_bytes(self.content))
        self.reads = [chunk for chunk in self.chunks()[::stride] if len(chunk) > 4 * PAGE]
        generator.shuffle(self.reads)
        self.log = cluster.log_size()

    def chunks(self) -> list[range]:
        """From the casync index: a header, 40 bytes per chunk, and a tail."""
        _, *paths = self.cluster.registry_files(self.name)
        layers = zip(self.cluster.images[self.name]["layers"], paths, strict=True)
        index = next(Path(path).read_bytes() for layer, path in layers if layer["mediaType"].endswith(".caibx"))
        ends = [end for end, _ in struct.iter_unpack("<Q32s", index[64:-40])]
        return [range(begin, end) for begin, end in itertools.pairwise([0, *ends])]

    def start(self, lead: int, registry: str = REGISTRY) -> None:
        """Starts it on all nodes. Each mounts it when the first has made `lead` more reads."""
        progress = [threading.Event() for _ in self.reads]
        progress[0].set()

        def start_on(node: int) -> None:
            if not progress[(node - 1) * lead].wait(TIMEOUT):
                raise rig.Failed("the first node does not read")
            self.cluster.mount(node, self.name, registry)
            with open(f"{self.cluster.mount_point(node, self.name)}/data", "rb", buffering=0) as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
                for chunk, reached in zip(self.reads, progress, strict=True):
                    reached.set()
                    offset = chunk[len(chunk) // 2] // PAGE * PAGE
                    if os.pread(file.fileno(), PAGE, offset) != self.content[offset:offset + PAGE]:
                        raise rig.Failed(f"node {node} read wrong bytes at {offset}")

        with concurrent.futures.ThreadPoolExecutor(NODES) as pool:
            list(pool.map(start_on, self.cluster.nodes))

    def sent(self) -> int:
        return sum(self.cluster.registry_log(self.log, self.name).values())

    def is_complete(self, node: int) -> bool:
        images = json.loads(self.cluster.control(node, "images", "-o", "json"))["images"]
        image = next(image for image in images if f"{REGISTRY}/{self.name}:1" in image["references"])
        return all(blob["residentChunks"] == blob["chunks"] for blob in image["blobs"])


def check(what: str, sent: int, needed: int, allowance: int = 0) -> bool:
    note = f", and {allowance} for hydration" if allowance else ""
    print(f"{what}: {sent / needed:.3f} copies (limit {LIMIT}); {sent} bytes sent, {needed} needed{note}", flush=True)
    return needed / LIMIT <= sent <= needed * LIMIT + allowance


def check_start(what: str, image: Image, lead: int) -> bool:
    def hydrated() -> list[int]:
        return [image.cluster.metric(node, "chunkd_hydrated_bytes_total") for node in image.cluster.nodes]

    before = hydrated()
    image.start(lead)
    sent = image.sent()
    # On a very slow machine, hydration begins before the start has ended. All nodes hydrate in the same order.
    allowance = max(now - then for now, then in zip(hydrated(), before, strict=True))
    return check(what, sent, sum(map(len, image.reads)), allowance)


def test_first_round() -> None:
    with Cluster(NODES) as cluster:
        first, second = Image(cluster, "first", 160 * MEBIBYTE, 7), Image(cluster, "second", 64 * MEBIBYTE, 3)
        results = [check_start("start at once", first, lead=0)]
        for node in cluster.nodes:
            cluster.control(node, "umount", cluster.mount_point(node, first.name))

        results.append(check_start("start in turn", second, lead=len(second.reads) // 10))
        rig.until(TIMEOUT, "the registry has sent the image", lambda: second.sent() >= len(second.content))
        for node in cluster.nodes:
            rig.until(TIMEOUT, f"node {node} has the whole image", lambda node=node: second.is_complete(node))
        results.append(check("start and hydration", second.sent(), cluster.transferred(second.name)))
        assert all(results), "the registry's traffic is out of bounds: see the output above"
