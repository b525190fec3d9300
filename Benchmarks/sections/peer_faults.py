"""Peers on faulty networks. Half of the images are native, and half are indexed OCI images."""

import functools
import gzip
import itertools
import shutil
import statistics
import struct
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rig
from bench import MEBIBYTE, Bench, Image
from rig import images
from rig.memory_registry import layers_of
from rig.shaped import UNLIMITED, Shape
from testbed import SCRIPTS, Testbed

KINDS = ("native", "indexed")
LARGE = 64


class Scene:
    """Makes images of one file, each with another part of the Python image's libraries."""

    def __init__(self, bench: Bench) -> None:
        self.bench, self.left = bench, memoryview(gzip.decompress(layers_of(images.layout("python", bench.cache))[2].blob))
        self.data: dict[str, memoryview] = {}

    def image(self, kind: str, mebibytes: int) -> Image:
        bench, tree, layout = self.bench, Path(rig.WORK, "tree"), Path(rig.WORK, "oci")
        name = f"faults/{len(bench.pushed)}"
        self.data[name], self.left = self.left[:mebibytes * MEBIBYTE], self.left[mebibytes * MEBIBYTE:]
        tree.mkdir()
        (tree / "data").write_bytes(self.data[name])
        if kind == "native":
            bench.chunkctl("image", "build", tree, f"{bench.storage.host}/{name}:1", "--plain-http")
            bench.register(name, "1")
        else:
            rig.run("sh", "-ec", 'umoci init --layout "$0"; umoci new --image "$0:1"; umoci insert --image "$0:1" "$1" /', layout, tree)
            bench.push(layout, name, "1")
            bench.index(bench.pushed[name, "1"])
            shutil.rmtree(layout)
        shutil.rmtree(tree)
        return bench.pushed[name, "1"]

    def small(self, count: int) -> list[Image]:
        return [self.image(kind, 2) for kind in itertools.islice(itertools.cycle(KINDS), count)]

    @staticmethod
    def hold(testbed: Testbed, nodes: Iterable[int], held: Iterable[Image]) -> None:
        for node, image in itertools.product(nodes, held):
            testbed.control(node, "prefetch", image.reference(testbed.registry.host))

    @staticmethod
    def mount(testbed: Testbed, node: int, image: Image) -> Path:
        target = testbed.node_directory(node) / "mnt" / image.repository
        target.mkdir(parents=True)
        testbed.control(node, "mount", image.reference(testbed.registry.host), target)
        return target

    def read(self, testbed: Testbed, node: int, image: Image) -> tuple[float, float]:
        """The seconds of the mount, and those of the read."""
        start = time.monotonic()
        target = self.mount(testbed, node, image)
        mounted = time.monotonic()
        found = (target / "data").read_bytes()
        end = time.monotonic()
        if found != self.data[image.repository]:
            raise rig.Failed(f"node {node} has read wrong bytes")
        return mounted - start, end - mounted


def scenario(testbed: Testbed, name: str, *arguments: object, **variables: str) -> None:
    testbed.run(SCRIPTS / "scenarios" / name, *arguments, **variables)


def large_packets(scene: Scene) -> None:
    def mounts(testbed: Testbed, mounted: list[Image]) -> dict[str, float]:
        times = []
        for image in mounted:
            # The series outlasts the first backoff.
            time.sleep(2)
            times.append(scene.read(testbed, 3, image)[0])
        return {"seconds": round(statistics.mean(times), 3), "longest": round(max(times), 3)}

    before, first, later = scene.small(8), scene.small(2), scene.small(8)
    with Testbed(scene.bench, 3, UNLIMITED) as testbed:
        scene.hold(testbed, (1, 2), before + first + later)
        baseline = mounts(testbed, before)
        # This holder is in the reader's zone, and so is preferred.
        scenario(testbed, "mtu", 1)
        mounts(testbed, first)
        scene.bench.record("large-packets", mounts(testbed, later), baseline)


def firewall(scene: Scene) -> None:
    """One image is being hydrated at that moment, and twelve more follow within the minute."""
    warm, under_way, later = scene.image("native", 16), scene.image("indexed", LARGE), scene.small(12)
    with Testbed(scene.bench, 2, UNLIMITED) as testbed:
        scene.hold(testbed, [1], [warm, under_way, *later])
        testbed.limit_link(1, "50mbit")
        scene.read(testbed, 2, warm)
        testbed.wait_until_complete(2)
        start = testbed.bytes_by_source(2)["peer"]
        scene.mount(testbed, 2, under_way)
        rig.until(60, "hydration begins", lambda: testbed.bytes_by_source(2)["peer"] > start + MEBIBYTE)
        before = testbed.bytes_by_source(2)
        scenario(testbed, "forget", "now")
        for image in later:
            scene.read(testbed, 2, image)
            time.sleep(5)
        testbed.wait_until_complete(2)
        new = {kind: count - before.get(kind, 0) for kind, count in testbed.bytes_by_source(2).items()}
        scene.bench.record("firewall", {"percent": round(100 * new.get("registry", 0) / sum(new.values()), 2), **new})


def clock(scene: Scene) -> None:
    library, ahead, held = Path(rig.BIN, "clock.so"), Path(rig.WORK, "clock"), scene.small(8)
    library.parent.mkdir(exist_ok=True)
    rig.run("cc", "-O2", "-shared", "-fPIC", "-o", library, Path(rig.TOP, "Tests/Chaos/clock.c"))
    ahead.write_bytes(struct.pack("<q", 600))
    with Testbed(scene.bench, 7, UNLIMITED) as testbed:
        scenario(testbed, "restart", 2, LD_PRELOAD=str(library), CHAOS_CLOCK=str(ahead))
        scene.hold(testbed, [2], scene.small(2))
        time.sleep(10)
        scenario(testbed, "restart", 2)
        time.sleep(60)
        scene.hold(testbed, [2], held)
        missed = 0
        for image in held:
            before = testbed.bytes_by_source(1).get("registry", 0)
            scene.read(testbed, 1, image)
            missed += testbed.bytes_by_source(1).get("registry", 0) > before
        scene.bench.record("clock", {"images": missed})


def slow_holder(scene: Scene, kind: str, image: Image) -> None:
    shape = Shape(link_rate=25_000_000)
    with Testbed(scene.bench, 1, shape) as testbed:
        baseline = {"seconds": round(scene.read(testbed, 1, image)[1], 2)}
    with Testbed(scene.bench, 2, shape) as testbed:
        scene.hold(testbed, [1], [image])
        testbed.limit_link(1, "8mbit")
        scene.bench.record(f"slow-{kind}", {"seconds": round(scene.read(testbed, 2, image)[1], 2)}, baseline)


def zones(scene: Scene, large: dict[str, Image]) -> None:
    """The nodes of the distant zone advertise IPv6 addresses, and the others IPv4."""
    with ThreadPoolExecutor(8) as pool, Testbed(scene.bench, 8, UNLIMITED) as testbed:
        for node in range(1, 9):
            rig.run("ip", "-n", f"chunkd-n{node}", "address", "add", f"fd77::{node}/64", "dev", "eth0", "nodad")
            config, address = testbed.node_directory(node) / "config.yaml", f"10.77.0.{10 + node}:4710"
            advertised = address if node % 2 else f"[fd77::{node}]:4710"
            config.write_text(config.read_text().replace(f'listen: "{address}"', f'listen: "[::]:4710"\n  advertise: "{advertised}"'))
        scenario(testbed, "distance", "2,4,6,8", 30, 1)
        scenario(testbed, "restart", "all")
        rig.until(60, "the nodes meet", lambda: all(
            [peer["state"] for peer in testbed.control(node, "peers")["peers"]].count("alive") == 7 for node in range(1, 9)))
        for kind, image in large.items():
            began = time.monotonic()
            times = list(pool.map(functools.partial(scene.read, testbed, image=image), range(1, 9)))
            copies = testbed.registry.traffic(began)["bytes"] / image.size
            scene.bench.record(f"zones-{kind}", {"copies": round(copies, 3), "seconds": round(max(map(sum, times)), 1)})


def lossy_zones(bench: Bench) -> None:
    scene = Scene(bench)
    zones(scene, {kind: scene.image(kind, LARGE) for kind in KINDS})


def measure(bench: Bench) -> None:
    scene = Scene(bench)
    large = {kind: scene.image(kind, LARGE) for kind in KINDS}
    for kind, image in large.items():
        slow_holder(scene, kind, image)
    for fault in (large_packets, firewall, clock):
        fault(scene)
