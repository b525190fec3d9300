"""The fleet's history with nights, in which only a few stable nodes remain: docs/performance.md, "Traffic"."""

import contextlib
import functools
import http.client
import shutil
import subprocess
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import foresight
import hosts
import rig
from history import NODES, Build
from report import Run
from rig.cri import TIMEOUT, Container
from rig.fleet import Fleet, Node
from rig.memory_registry import Image, Layer, MemoryRegistry
from sections.fleet import FleetRollouts, at_once, missing_bytes

BUILDS_PER_DAY = 20
# Each runs one of the first services all the time.
STABLE_NODES = 3
# The workers for the services on one base. Every further base on a worker would only add the time to copy it.
POOL_SIZE = 2
GRACE_SECONDS = 30
# Of so many workers that go, one is killed.
KILLED_EVERY = 5
COPIES = 2
AMPLE_BUDGET = 50 << 30
# A layer counts as downloaded above this share. Samples, proofs and hedged requests stay below it.
DOWNLOADED = 0.1


@functools.cache
def raw_size(layer: Layer) -> int:
    if layer.compression == "gzip":
        return int.from_bytes(layer.blob[-4:], "little")
    return len(subprocess.run(["zstd", "-dc"], input=layer.blob, stdout=subprocess.PIPE, check=True, timeout=TIMEOUT).stdout)


def in_pools(builds: list[Build]) -> list[Build]:
    """The same builds, each on the workers of its base."""
    bases = list(dict.fromkeys(build.image.layers[0].diff_id for build in builds))

    def moved(build: Build) -> Build:
        first = POOL_SIZE * bases.index(build.image.layers[0].diff_id)
        return replace(build, places=sorted({first + place % POOL_SIZE for place in build.places} or {first}))

    return list(map(moved, builds))


def pulls_without_secret(node: Node, reference: str) -> bool:
    try:
        node.containerd.cri("Image", "PullImage", image={"image": reference})
    except rig.Failed:
        return False
    return True


def serves_without_secret(node: Node, image: Image) -> bool:
    """Whether the node's mirror gives away the image's own layer."""
    with contextlib.closing(http.client.HTTPConnection(node.settings["mirror"]["listen"], timeout=TIMEOUT)) as connection:
        connection.request("GET", f"/v2/{image.repository}/blobs/{image.layers[-1].digest}?ns={node.registry.host}")
        return connection.getresponse().status < 300


class Nights(FleetRollouts):
    DIVISOR = "distinct_bytes"

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        super().__init__(registry, fleet)
        self.stable = [fleet.add() for _ in range(STABLE_NODES)]
        self.day = 0
        self.uses: list[foresight.Use] = []
        # By repository, in the order of their first builds.
        self.current: dict[str, Build] = {}
        # By the number of their stable node.
        self.containers: dict[int, Container] = {}
        self.stable_images: list[list[Image]] = [[] for _ in self.stable]
        self.totals.update(removals=0, kills=0, morning_starts=0, from_holders=0, requests_without_access=0, granted_without_access=0)

    def note_use(self, image: Image, others: Iterable[Image], is_on_stable_node: bool = False) -> None:
        """`others` are the images that the node has already."""
        self.totals["plain_bytes"] += missing_bytes(image, others)
        self.uses += [foresight.Use(layer.diff_id, self.day, raw_size(layer), len(layer.blob), is_on_stable_node) for layer in image.layers]

    def start(self, starts: Sequence[tuple[int, Build]]) -> None:
        """The workers act at once, and each runs its builds in turn."""
        for number, (place, build) in enumerate(starts):
            self.note_use(build.image, [*self.held[place], *(earlier.image for where, earlier in starts[:number] if where == place)])
        with self.phase("starts"):
            at_once(lambda worker: [self.run(place, build) for place, build in starts if place == worker], range(NODES))

    def run_on_stable_node(self, number: int, image: Image) -> None:
        """Earlier builds stay in containerd, as they do until the kubelet needs their space."""
        runtime = self.stable[number].containerd
        self.note_use(image, self.stable_images[number], is_on_stable_node=True)
        try:
            runtime.pull(image)
        except rig.Failed as error:
            rig.say(error)
            self.counts["failed_pulls"] += 1
            return
        self.stable_images[number].append(image)
        if number in self.containers:
            runtime.end(self.containers[number])
        self.containers[number] = runtime.run(image, hosts.SLEEP)

    def settle(self, builds: Iterable[Build]) -> None:
        """Hydration and indexing end, on the workers that still exist. Nothing waits for the holders."""
        for build in builds:
            for place, node in self.nodes.items():
                if build.image in self.held[place]:
                    self.await_image(node, build.image)

    def replace_workers(self, places: Sequence[int]) -> None:
        """All go before the first new one comes."""
        killed = [place for number, place in enumerate(places, self.totals["removals"] + 1) if number % KILLED_EVERY == 0]
        self.totals.update(removals=len(places), kills=len(killed))

        def end(place: int) -> None:
            if place in killed:
                self.nodes[place].kill("chunkd")
            else:
                self.nodes[place].processes.pop("chunkd").stop(GRACE_SECONDS)

        with self.phase("handovers"):
            at_once(end, places)
        for place in places:
            self.remove(place)
        for place in places:
            self.add(place)

    def downloaded(self, layer: Layer) -> int:
        return self.registry.sent[layer.digest] - self.registry.sampled[layer.digest]

    def keep_logs(self, nodes: Iterable[Node]) -> None:
        kept = Path(rig.TOP, ".build/logs/nights")
        kept.mkdir(parents=True, exist_ok=True)
        for node in nodes:
            shutil.copy(node.directory / "chunkd.log", kept / f"{node.name}.log")

    def morning(self) -> None:
        """The current build of each service starts on one new worker, unless a stable node runs it."""
        builds = list(self.current.values())[STABLE_NODES:]
        before = {layer.digest: self.downloaded(layer) for build in builds for layer in build.image.layers}
        self.start([(build.places[0], build) for build in builds])
        self.settle(builds)
        for build in builds:
            is_kept = build.image in self.held[build.places[0]] and all(
                self.downloaded(layer) - before[layer.digest] < DOWNLOADED * len(layer.blob) for layer in build.image.layers)
            self.totals.update(morning_starts=1, from_holders=is_kept)
            if not is_kept:
                shares = [f"{(self.downloaded(layer) - before[layer.digest]) / len(layer.blob):.0%}" for layer in build.image.layers]
                rig.say(f"   {build.image.reference} needed the registry for {', '.join(shares)} of its layers")
                rig.say(self.nodes[build.places[0]].text("explain", build.image.reference))
                self.keep_logs([self.nodes[build.places[0]], *self.stable])
        private = [build for build in builds if build.image.repository.startswith("private/")]
        with self.phase("refusals"), ThreadPoolExecutor(NODES) as pool:
            for granted in pool.map(self.request_without_access, private):
                self.totals.update(requests_without_access=len(granted), granted_without_access=sum(granted))

    def request_without_access(self, build: Build) -> list[bool]:
        """Whether each request succeeds, on a stable node and on a worker whose containerd lacks the image.

        The public image only names the layers. It has a manifest of its own, since peers take the private one as proof of access.
        """
        image, public = build.image, self.registry.push(f"public-{build.image.tag}:1", build.image.layers)
        for layer in image.layers:
            del self.registry.content[public.repository][layer.digest]
        references = [image.reference, f"{self.registry.host}/{image.repository}@{image.manifest}", public.reference]
        granted: list[bool] = []
        for node in (self.stable[self.day % STABLE_NODES], self.nodes[(build.places[0] + POOL_SIZE) % NODES]):
            granted += [*(pulls_without_secret(node, reference) for reference in references), serves_without_secret(node, image)]
        if any(granted):
            rig.say(f"   {image.reference} was given away: {granted}")
        return granted

    def night(self, loses_indexes: bool) -> None:
        self.replace_workers(range(NODES))
        if loses_indexes:
            self.fleet.indexer.stop()
            self.fleet.indexer.start()
        self.day += 1
        self.morning()

    def play(self, builds: list[Build]) -> Run:
        builds = in_pools(builds)
        for place in range(NODES):
            self.add(place)
        self.registry.sent.clear()
        self.registry.sampled.clear()
        for number, build in enumerate(builds):
            if build.replaced is not None and number % BUILDS_PER_DAY:
                self.replace_workers([build.replaced])
            self.totals.update(builds=1, distinct_bytes=missing_bytes(build.image, (earlier.image for earlier in builds[:number])))
            self.current[build.image.repository] = build
            self.start([(place, build) for place in build.places])
            if (service := list(self.current).index(build.image.repository)) < STABLE_NODES:
                self.run_on_stable_node(service, build.image)
            # The latest build may still be under way when its workers go.
            self.settle(builds[:number][-1:])
            if build.retired:
                self.retire(build.retired)
            if (number + 1) % BUILDS_PER_DAY == 0 or number + 1 == len(builds):
                self.night(loses_indexes=self.day == len(builds) // BUILDS_PER_DAY // 2)
            self.show_progress(number, len(builds))
        result = self.result()
        percent = {"from_holders_percent": 100 * result["from_holders"] / result["morning_starts"]} if result["morning_starts"] else {}
        return result | percent | {"unretained_copies": foresight.least_download(self.uses, 0) / result["distinct_bytes"]}


class RetainedNights(Nights):
    """The stable nodes are holders. They have no credentials, and room for two copies of the first third of the builds."""

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        fleet.cluster_settings["trustHolders"] = True
        super().__init__(registry, fleet)

    def budget(self, builds: list[Build]) -> int:
        layers = {layer.diff_id: layer for build in builds[:max(1, len(builds) // 3)] for layer in build.image.layers}
        return COPIES * sum(map(raw_size, layers.values())) // STABLE_NODES

    def play(self, builds: list[Build]) -> Run:
        budget = self.budget(builds)
        for node in self.stable:
            node.settings["cluster"]["retain"] = f"{budget >> 10}KiB"
            node.certify_as_holder()
        self.fleet.restart(*self.stable)
        month = super().play(builds)
        # The best choice wastes no room on second copies.
        best = foresight.least_download(self.uses, STABLE_NODES * budget)
        return month | storage(self.stable) | {
            "budget_bytes": budget, "best_copies": best / month["distinct_bytes"], "of_best": month["registry_bytes"] / best}


class TightNights(RetainedNights):
    """Half that room, which is too little for one copy of every build."""

    def budget(self, builds: list[Build]) -> int:
        return super().budget(builds) // 2


class AmpleNights(RetainedNights):
    """The budgets never fill."""

    def budget(self, builds: list[Build]) -> int:
        return AMPLE_BUDGET


def storage(holders: list[Node]) -> Run:
    """All that they store counts, but only images with a whole copy count as retained."""
    listed = [image for node in holders for image in node.control("images", "--cluster")["images"] if "manifestDigest" in image]
    retained = {image["manifestDigest"] for image in listed if image.get("retention", {}).get("copies")}
    sizes = {blob["digest"]: blob["rawBytes"] for node in holders for manifest, image in node.images().items() if manifest in retained
             for blob in image["blobs"]}
    stored = sum(int(rig.run("du", "-sxB1", node.state).split()[0]) for node in holders)
    run: Run = {"stored_bytes": stored, "retained_bytes": sum(sizes.values()), "retained_images": len(retained)}
    return run | {"stored_copies": stored / run["retained_bytes"]} if sizes else run
