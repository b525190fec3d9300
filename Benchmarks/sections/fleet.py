"""A month of a cluster in miniature: builds of many services are rolled out while nodes come and go."""

import concurrent.futures
import contextlib
import hashlib
import io
import json
import random
import shutil
import subprocess
import tarfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import hosts
import rig
from bench import MEBIBYTE, Bench
from rig import images
from rig.cri import TIMEOUT, Containerd
from rig.fleet import Fleet, Node
from rig.memory_registry import Image, Layer, MemoryRegistry, layers_of

NODES, SERVICES, BUILDS, SEED = 6, 20, 100, 1
# A node is replaced before every so many builds. Once all services exist, every fourth new node pulls first, on a slow link.
REPLACEMENT, LEADING = 5, 20
LATENCY, RATE = 0.05, 200e6 / 8
# Tags that the registry and the nodes keep of each service.
RETAINED = 2
FILES_READ = 100


def files_of(layer: Layer) -> dict[str, bytes]:
    with tarfile.open(fileobj=io.BytesIO(layer.blob)) as archive:
        return {entry.name: file.read() for entry in archive if entry.isreg() and (file := archive.extractfile(entry))}


def hashes(files: dict[str, bytes]) -> dict[str, bytes]:
    return {name: hashlib.sha256(content).digest() for name, content in files.items()}


@dataclass
class Build:
    """`replaced` is the place of the node that is replaced by an empty one first. If `is_led`, it pulls before the others."""

    image: Image
    places: list[int]
    replaced: int | None
    is_led: bool
    # The hashes of the files that its containers read.
    files: dict[str, bytes]
    retired: Image | None


@dataclass
class Service:
    repository: str
    base: Sequence[Layer]
    is_zstd: bool
    libraries: Layer | None = None
    built: list[Image] = field(default_factory=list)


class History:
    """Each image is a base of two layers, the service's libraries, which change in a fifth of its builds, and its program."""

    def __init__(self, cache: Path, registry: MemoryRegistry) -> None:
        self.random, self.registry = random.Random(SEED), registry
        real = [layers_of(images.layout(name, cache)) for name in ("python", "node", "jvm")]
        self.sources = {layer.diff_id: hashes(files_of(layer)) for layers in real for layer in layers[:2]}
        self.pool = [item for layers in real for item in files_of(layers[2]).items() if len(item[1]) < 4 * MEBIBYTE]
        self.services = [Service(f"{'private/' if number % 3 == 0 else ''}service-{number}", real[number // 3 % 3][:2], number % 4 == 1)
                         for number in range(SERVICES)]
        self.builds = [self.build(number) for number in range(BUILDS)]

    def layer(self, directory: str, size: int, is_zstd: bool) -> Layer:
        files: dict[str, bytes] = {}
        while size > 0:
            name, content = self.random.choice(self.pool)
            files[f"{directory}/{name}"] = content
            size -= len(content)
        layer = Layer.of_files(files)
        self.sources[layer.diff_id] = hashes(files)
        return layer.as_zstd() if is_zstd else layer

    def build(self, number: int) -> Build:
        service = self.services[number] if number < SERVICES else self.random.choice(self.services)
        is_led = number > SERVICES and number % LEADING == REPLACEMENT
        if not service.libraries or self.random.random() < 0.2:
            service.libraries = self.layer("opt/libraries", 16 * MEBIBYTE, service.is_zstd)
        layers = [*service.base, service.libraries, self.layer("opt/program", 3 * MEBIBYTE, service.is_zstd)]
        service.built.append(self.registry.push(f"{service.repository}:{number}", layers))
        replaced = self.random.randrange(NODES) if number and number % REPLACEMENT == 0 else None
        places = self.random.sample(range(NODES), self.random.randint(1, 4))
        files = {name: value for layer in layers for name, value in self.sources[layer.diff_id].items()}
        return Build(service.built[-1], [place for place in places if place != replaced], replaced, is_led,
                     {name: files[name] for name in self.random.sample(sorted(files), FILES_READ)},
                     service.built.pop(0) if len(service.built) > RETAINED else None)


class Rollouts:
    """Plays a history on six containerds with overlayfs."""

    def __init__(self, registry: MemoryRegistry, directory: Path) -> None:
        self.registry, self.directory = registry, directory
        self.runtimes: dict[int, Containerd] = {}
        self.held: dict[int, list[Image]] = {place: [] for place in range(NODES)}
        self.counts = {"failed_pulls": 0, "failed_reads": 0, "wrong_files": 0, "files_read": 0, "new_bytes": 0}

    def add(self, place: int) -> None:
        self.runtimes[place] = Containerd(self.directory / f"overlayfs-{place}", self.registry).__enter__()

    def remove(self, place: int) -> None:
        self.runtimes.pop(place).stop()
        shutil.rmtree(self.directory / f"overlayfs-{place}")

    def pass_time(self, number: int, places: list[int]) -> None:
        """What happens between two builds."""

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

    def roll_out(self, build: Build) -> list[int]:
        if build.replaced is not None:
            self.remove(build.replaced)
            self.held[build.replaced] = []
            self.add(build.replaced)
        present = {layer.diff_id for held in self.held.values() for image in held for layer in image.layers}
        self.counts["new_bytes"] += sum(len(layer.blob) for layer in build.image.layers if layer.diff_id not in present)
        places = [*([] if build.replaced is None else [build.replaced]), *build.places]
        if build.is_led:
            self.run_slowly(places[0], build)
        with concurrent.futures.ThreadPoolExecutor(NODES) as pool:
            list(pool.map(lambda place: self.run(place, build), places[build.is_led:]))
        self.counts["files_read"] += len(places) * FILES_READ
        return places

    def play(self, builds: list[Build]) -> dict[str, float]:
        try:
            for place in range(NODES):
                self.add(place)
            self.registry.sent.clear()
            for number, build in enumerate(builds):
                self.pass_time(number, self.roll_out(build))
                if build.retired:
                    self.registry.delete(build.retired)
                    for place, held in self.held.items():
                        if build.retired in held:
                            self.runtimes[place].remove(build.retired)
                            held.remove(build.retired)
            # The sandbox image is left to containerd on both sides.
            sent = self.registry.sent.total() - self.registry.sent[self.runtimes[0].pause.layers[0].digest]
        finally:
            for place in list(self.runtimes):
                self.remove(place)
        return {**self.counts, "registry_bytes": sent, "copies": sent / self.counts["new_bytes"],
                "failures": self.counts["failed_pulls"] + self.counts["failed_reads"] + self.counts["wrong_files"]}


class FleetRollouts(Rollouts):
    """The same on chunkd."""

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        super().__init__(registry, fleet.directory)
        self.fleet = fleet
        self.nodes: dict[int, Node] = {}

    def add(self, place: int) -> None:
        self.nodes[place] = self.fleet.add()
        self.runtimes[place] = self.nodes[place].containerd

    def remove(self, place: int) -> None:
        del self.runtimes[place]
        self.fleet.remove(self.nodes.pop(place))

    def pass_time(self, number: int, places: list[int]) -> None:
        """Hydration and indexing end. Restarting an agent ends its caches, which would last minutes."""
        for place in places:
            for image in self.held[place]:
                if image.tag == str(number):
                    self.nodes[place].await_complete(image)
                    with contextlib.suppress(rig.Failed):
                        self.nodes[place].await_attestations(image, seconds=30)
        if number == BUILDS // 2:
            self.fleet.indexer.stop()
            self.fleet.indexer.start()
        self.fleet.restart(*(self.nodes[place] for place in (self.nodes if number == BUILDS // 2 else places)))


@contextlib.contextmanager
def restored(registry: MemoryRegistry) -> Iterator[None]:
    """Undoes the deletions of a history."""
    content = {repository: dict(found) for repository, found in registry.content.items()}
    yield
    registry.content.update(content)


def simulate(bench: Bench) -> None:
    """A history of the same shape on 1,000 nodes. chunksim exits with 1 if it misses its target."""
    command = [f"{rig.PROGRAMS}/chunksim", "fleet", "--seed", str(bench.round + 1), "-o", "json"]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=600, check=False).stdout)[0]
    bench.record("simulated", {figure["name"]: figure["value"] for figure in report["figures"]})


def measure(bench: Bench) -> None:
    with MemoryRegistry() as registry:
        builds = History(bench.cache, registry).builds
        with restored(registry), Fleet(hosts.DISK / "fleet", [registry]) as fleet:
            month = FleetRollouts(registry, fleet).play(builds)
        bench.record("month", month, Rollouts(registry, hosts.DISK).play(builds))


def first_start(bench: Bench) -> None:
    """For one service on each base, an empty node starts the second build while a peer has the first."""
    with MemoryRegistry() as registry, Fleet(hosts.DISK / "fleet", [registry]) as fleet:
        builds = History(bench.cache, registry).builds
        ours, theirs = FleetRollouts(registry, fleet), Rollouts(registry, hosts.DISK)
        ours.add(0)
        for number in (0, 4, 8):
            first, second, *_ = (build for build in builds if build.image.repository == builds[number].image.repository)
            ours.run(0, first)
            ours.pass_time(number, [0])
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
