"""The fleet's history with nights, in which only a few stable nodes remain."""

import shutil
from collections.abc import Sequence

import rig
from history import NODES, Build
from report import Run
from rig.fleet import Fleet, Node
from rig.memory_registry import LOGIN, MemoryRegistry
from sections.fleet import FleetRollouts, at_once
from sections.retention import BUDGET

BUILDS_PER_DAY = 20
STABLE_NODES = 3


class Nights(FleetRollouts):
    DIVISOR = "distinct_bytes"

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        super().__init__(registry, fleet)
        self.stable = [fleet.add() for _ in range(STABLE_NODES)]

    def scale_down(self, places: Sequence[int]) -> None:
        for place in places:
            self.remove(place)

    def replace_nodes(self, number: int, build: Build) -> None:
        is_morning = number > 0 and number % BUILDS_PER_DAY == 0
        places = [place for place in range(NODES) if is_morning or place == build.replaced]
        self.scale_down(places)
        for place in places:
            self.add(place)


class RetainedNights(Nights):
    """The stable nodes are holders, with their own credentials for the private services."""

    def __init__(self, registry: MemoryRegistry, fleet: Fleet) -> None:
        super().__init__(registry, fleet)
        for node in self.stable:
            password = node.directory / "password"
            password.touch(0o600)
            password.write_text(LOGIN["password"])
            shutil.chown(password, "chunkd")
            node.settings["registries"][registry.host] |= {"username": LOGIN["username"], "passwordFile": str(password)}
            node.settings["cluster"]["retain"] = BUDGET
            node.certify_as_holder()
        fleet.restart(*self.stable)

    def drain(self, place: int) -> None:
        """As with an autoscaler, the node goes whatever the outcome."""
        try:
            if count := self.nodes[place].control("drain").get("unretainedImages"):
                rig.say(f"{self.nodes[place].name} leaves {count} images unretained")
        except rig.Failed as error:
            rig.say(error)

    def scale_down(self, places: Sequence[int]) -> None:
        with self.phase("drains"):
            at_once(self.drain, places)
        super().scale_down(places)

    def play(self, builds: list[Build]) -> Run:
        month = super().play(builds)
        self.scale_down(range(NODES))
        return month | storage(self.stable) | {"unretained_copies": month["new_bytes"] / month["distinct_bytes"]}


def storage(holders: list[Node]) -> Run:
    """All that they store counts, but only images with a whole copy count as retained."""
    listed = [image for node in holders for image in node.control("images", "--cluster")["images"] if "manifestDigest" in image]
    retained = {image["manifestDigest"] for image in listed if image.get("retention", {}).get("copies")}
    sizes = {blob["digest"]: blob["rawBytes"] for node in holders for manifest, image in node.images().items() if manifest in retained
             for blob in image["blobs"]}
    stored = sum(int(rig.run("du", "-sxB1", node.state).split()[0]) for node in holders)
    run: Run = {"stored_bytes": stored, "retained_bytes": sum(sizes.values()), "retained_images": len(retained)}
    return run | {"stored_copies": stored / run["retained_bytes"]} if sizes else run
