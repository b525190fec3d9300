"""A month of a cluster in miniature: builds of many services are rolled out while nodes come and go."""

import collections
import contextlib
import hashlib
import json
import shutil
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import history
import hosts
import rig
from bench import Bench
from cloud_nodes import FastestContainerd
from history import FILES_READ, NODES, Build
from report import Run
from rig.cri import TIMEOUT, Containerd
from rig.fleet import Fleet, Node
from rig.memory_registry import Image, MemoryRegistry

LATENCY, RATE = 0.05, 200e6 / 8


def at_once(action: Callable[[int], object], places: Iterable[int]) -> None:
    with ThreadPoolExecutor(NODES) as pool:
        list(pool.map(action, places))


def missing_bytes(image: Image, held: Iterable[Image]) -> int:
    """The compressed size of its layers that none of `held` has."""
    present = {layer.diff_id for other in held for layer in other.layers}
    return sum(len(layer.blob) for layer in image.layers if layer.diff_id not in present)


class Rollouts:
    """Runs builds on the fastest containerd."""

    def __init__(self, registry: MemoryRegistry, directory: Path) -> None:
        self.registry, self.directory = registry, directory
        self.runtimes: dict[int, Containerd] = {}
        self.held: dict[int, list[Image]] = {place: [] for place in range(NODES)}
        self.counts = {"failed_pulls": 0, "failed_reads": 0, "wrong_files": 0}

    def add(self, place: int) -> None:
        self.runtimes[place] = FastestContainerd(self.directory / f"containerd-{place}", self.registry).__enter__()

    def remove(self, place: int) -> None:
        self.runtimes.pop(place).stop()
        # The erofs snapshotter leaves its layers mounted.
        for point in rig.mounts_beneath(str(self.directory / f"containerd-{place}")):
            rig.run("umount", point)
        shutil.rmtree(self.directory / f"containerd-{place}")

    def run(self, place: int, build: Build) -> float:
        """The time from the pull to the first output."""
        runtime = self.runtimes[place]
        runtime.pod()
        start = time.time()
        try:
            runtime.pull(build.image)
        except rig.Failed as error:
            rig.say(error)
            self.counts["failed_pulls"] += 1
            return TIMEOUT
        self.held[place].append(build.image)
        with runtime.container(build.image, hosts.SLEEP) as container:
            seconds = container.await_ready() - start
            for name, expected in build.files.items():
                try:
                    self.counts["wrong_files"] += hashlib.sha256((container.root / name).read_bytes()).digest() != expected
                except OSError:
                    self.counts["failed_reads"] += 1
        return seconds

    def run_slowly(self, place: int, build: Build) -> float:
        self.registry.latency, self.registry.rate = LATENCY, RATE
        try:
            return self.run(place, build)
        finally:
            self.registry.latency, self.registry.rate = 0, 0


class FleetRollouts(Rollouts):
    """Plays a history on chunkd."""

    # What the registry's traffic is divided by: the layers that no running node had.
    DIVISOR = "new_bytes"

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        super().__init__(registry, fleet.directory)
        self.fleet = fleet
        self.nodes: dict[int, Node] = {}
        self.totals: collections.Counter[str] = collections.Counter()
        self.seconds: dict[str, float] = collections.defaultdict(float)

    @contextlib.contextmanager
    def phase(self, name: str) -> Iterator[None]:
        start = time.monotonic()
        yield
        self.seconds[name] += time.monotonic() - start

    def new_node(self) -> Node:
        return self.fleet.add()

    def add(self, place: int) -> None:
        with self.phase("new nodes"):
            self.nodes[place] = self.new_node()
        self.runtimes[place] = self.nodes[place].containerd

    def remove(self, place: int) -> None:
        del self.runtimes[place]
        self.held[place] = []
        with self.phase("removals"):
            self.fleet.remove(self.nodes.pop(place))

    def replace_nodes(self, number: int, build: Build) -> None:
        if build.replaced is not None:
            self.remove(build.replaced)
            self.add(build.replaced)

    def await_image(self, node: Node, image: Image) -> None:
        with self.phase("hydration"):
            node.await_complete(image)
        with self.phase("indexing"):
            try:
                node.await_attestations(image, seconds=30)
            except rig.Failed as error:
                rig.say(error)

    def pass_time(self, image: Image, places: list[int], is_halfway: bool = False) -> None:
        """Hydration and indexing end. Restarting an agent ends its caches, which would last minutes."""
        for place in places:
            if image in self.held[place]:
                self.await_image(self.nodes[place], image)
        with self.phase("restarts"):
            if is_halfway:
                self.fleet.indexer.stop()
                self.fleet.indexer.start()
                self.fleet.restart(*self.fleet.nodes)
            else:
                at_once(self.restart, places)
                self.fleet.await_members()

    def restart(self, place: int) -> None:
        node = self.nodes[place]
        node.processes.pop("chunkd").stop()
        node.configure()
        node.start("chunkd")

    def roll_out(self, build: Build) -> list[int]:
        places = [*([] if build.replaced is None else [build.replaced]), *build.places]
        self.totals["new_bytes"] += missing_bytes(build.image, (image for held in self.held.values() for image in held))
        self.totals["plain_bytes"] += sum(missing_bytes(build.image, self.held[place]) for place in places)
        self.totals["files_read"] += len(places) * FILES_READ
        with self.phase("starts"):
            if build.is_led:
                self.run_slowly(places[0], build)
            at_once(lambda place: self.run(place, build), places[build.is_led:])
        return places

    def retire(self, image: Image) -> None:
        self.registry.delete(image)
        for place, held in self.held.items():
            if image in held:
                self.runtimes[place].remove(image)
                held.remove(image)

    def result(self) -> Run:
        # The sandbox image is no part of the history.
        sent = self.registry.sent.total() - self.registry.sent[self.runtimes[0].pause.layers[0].digest]
        return {**self.counts, **self.totals, "registry_bytes": sent, "copies": sent / self.totals[self.DIVISOR],
                "failures": sum(self.counts.values())}

    def show_progress(self, number: int, count: int) -> None:
        result = self.result()
        rig.say(f"   build {number + 1} of {count}: {result['copies']:.3f} copies, {result['failures']} failures; "
                + ", ".join(f"{name} {seconds:.0f} s" for name, seconds in self.seconds.items()))

    def play(self, builds: list[Build]) -> Run:
        for place in range(NODES):
            self.add(place)
        self.registry.sent.clear()
        for number, build in enumerate(builds):
            self.replace_nodes(number, build)
            self.totals.update(builds=1, distinct_bytes=missing_bytes(build.image, (earlier.image for earlier in builds[:number])))
            self.pass_time(build.image, self.roll_out(build), is_halfway=number == len(builds) // 2)
            if build.retired:
                self.retire(build.retired)
            self.show_progress(number, len(builds))
        return self.result()


def simulate(bench: Bench) -> None:
    """A history of the same shape on 1,000 nodes. chunksim exits with 1 if it misses its target."""
    command = [f"{rig.PROGRAMS}/chunksim", "fleet", "--seed", str(bench.round + 1), "-o", "json"]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=600, check=False).stdout)[0]
    bench.record("simulated", {figure["name"]: figure["value"] for figure in report["figures"]})


def measure(kind: type[FleetRollouts], bench: Bench) -> None:
    """The baseline is computed: without chunkd, each node downloads the layers that it lacks."""
    with MemoryRegistry() as registry, Fleet(hosts.DISK / "fleet", [registry]) as fleet:
        month = kind(registry, fleet).play(history.push(bench.cache, registry)[:bench.builds])
        bench.record("month", month, {"copies": month["plain_bytes"] / month[kind.DIVISOR]})


def first_start(bench: Bench) -> None:
    """For one service on each base, an empty node starts the second build while a peer has the first."""
    with MemoryRegistry() as registry, Fleet(hosts.DISK / "fleet", [registry]) as fleet:
        builds = history.push(bench.cache, registry)
        ours, theirs = FleetRollouts(registry, fleet), Rollouts(registry, hosts.DISK)
        ours.add(0)
        for number in (0, 4, 8):
            first, second, *_ = (build for build in builds if build.image.repository == builds[number].image.repository)
            ours.run(0, first)
            ours.pass_time(first.image, [0])
            times = []
            for rollouts in (ours, theirs):
                rollouts.add(1)
                try:
                    times.append({"seconds": rollouts.run_slowly(1, second)})
                finally:
                    rollouts.remove(1)
                if any(rollouts.counts.values()):
                    raise rig.Failed(f"{second.image.reference}: {rollouts.counts}")
            bench.record("first start", *times)
