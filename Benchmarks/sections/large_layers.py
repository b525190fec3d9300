"""Layers of the size that images for machine learning have. Needs 45 GB of free space beyond chunkd's own reserve."""

import concurrent.futures
import contextlib
import gzip
import hashlib
import mmap
import random
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, cast

import rig
from bench import MEBIBYTE, Bench
from rig import images
from rig.fleet import Fleet, Node, peak_bytes
from rig.memory_registry import Image, Layer, MemoryRegistry, busybox, layers_of

FILE_SIZE, GIBIBYTE, HOUR = 64 * MEBIBYTE, 1 << 30, 3600
# Not on the benchmarks' own disk, which is too small.
DIRECTORY = Path(rig.WORK, "large")


def header(number: int) -> bytes:
    entry = tarfile.TarInfo(f"file-{number}")
    entry.size = FILE_SIZE
    return entry.tobuf()


@contextlib.contextmanager
def mapped(path: Path, diff_id: str) -> Iterator[Layer]:
    with path.open("rb") as file:
        path.unlink()
        yield Layer(cast(bytes, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)), f"sha256:{diff_id}")


def weights(size: int, block: bytes) -> contextlib.AbstractContextManager[Layer]:
    """A zstd layer that does not compress. Each file is the block, rotated by its number."""
    path, archive = Path(rig.WORK, "weights"), hashlib.sha256()
    with subprocess.Popen(["zstd", "-q", "-1", "-o", path], stdin=subprocess.PIPE) as zstd:
        for number in range(size // FILE_SIZE):
            for part in (header(number), block[number:], block[:number]):
                archive.update(part)
                cast(IO[bytes], zstd.stdin).write(part)
    return mapped(path, archive.hexdigest())


def libraries(size: int, block: bytes) -> contextlib.AbstractContextManager[Layer]:
    """A gzip layer in which each file is the block."""
    path, archive, member = Path(rig.WORK, "libraries"), hashlib.sha256(), gzip.compress(block, 6)
    with path.open("wb") as file:
        for number in range(size // FILE_SIZE):
            archive.update(header(number))
            archive.update(block)
            file.write(gzip.compress(header(number)))
            file.write(member)
    return mapped(path, archive.hexdigest())


def pull(node: Node, image: Image, first_file: bytes) -> None:
    node.containerd.pull(image)
    with node.containerd.container(image) as container:
        if (container.root / "file-0").read_bytes() != first_file:
            raise rig.Failed(f"{node.name} has read wrong bytes")


def zstd(bench: Bench) -> None:
    """Three nodes pull it at once. Then one of them stays, without its pieces, and a fourth node follows."""
    block = random.Random(1).randbytes(FILE_SIZE)
    with weights(4 * GIBIBYTE, block) as layer, MemoryRegistry() as registry, Fleet(DIRECTORY, [registry]) as fleet:
        image, nodes = registry.push("private/weights:1", [Layer.of_files({"busybox": busybox()}), layer]), [fleet.add() for _ in range(3)]
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            list(pool.map(lambda node: pull(node, image, block), nodes))
        nodes[0].await_attestations(image, HOUR)
        for node in nodes[1:]:
            fleet.remove(node)
        fleet.restart(nodes[0])
        pull(fourth := fleet.add(), image, block)
        rig.until(HOUR, "the fourth node has all of it", lambda: fourth.is_complete(image))
        method = fourth.pulled(image)[layer.diff_id]["method"]
        bench.record("zstd", {"copies": registry.sent[layer.digest] / len(layer.blob), "fourth": method})


def memory(bench: Bench) -> None:
    """One node pulls a layer in full, and the indexer indexes it."""
    block, peaks = gzip.decompress(layers_of(images.layout("python", bench.cache))[2].blob)[:FILE_SIZE], []
    for size in (20, 2):
        with libraries(size * GIBIBYTE, block) as layer, MemoryRegistry() as registry, Fleet(DIRECTORY, [registry]) as fleet:
            image, node = registry.push("libraries:1", [Layer.of_files({"busybox": busybox()}), layer]), fleet.add()
            pull(node, image, block)
            node.await_attestations(image, HOUR)
            found = {daemon: sum(map(peak_bytes, node.pids(daemon))) for daemon in node.processes}
            found["indexer"] = peak_bytes(cast(rig.Process, fleet.indexer.process).pid)
            peaks.append({**found, "peak_bytes": sum(found.values()), "copies": registry.sent[layer.digest] / len(layer.blob)})
    bench.record("memory", *peaks)
