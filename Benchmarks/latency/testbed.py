"""New nodes from `cluster/up`, with default settings, beside a shaped registry."""

import json
import os
import shutil
from pathlib import Path
from typing import Any

import rig
from bench import Bench, Image
from rig.shaped import Shape, ShapedRegistry

SCRIPTS = Path(rig.TOP, "cluster")


def cluster_directory() -> Path:
    return Path(rig.WORK, "disk/cluster")


class Testbed:
    """Every round gets its own, so that no node remembers an image, its access order or the registry's speed."""

    def __init__(self, bench: Bench, count: int, shape: Shape, engine: str | None = None) -> None:
        self.bench, self.count, self.shape = bench, count, shape
        self.variables = {"CHUNKD_ENGINE": engine} if engine else {}
        self.directory = cluster_directory()

    def __enter__(self) -> "Testbed":
        settings = Path(rig.WORK, "settings.yaml")
        settings.write_text("snapshotter.enabled: true\n")
        try:
            self.run(SCRIPTS / "up", self.count, CHUNKD_SETTINGS=str(settings), CHUNKD_CLUSTER_OWNER=str(os.getpid()))
            # The gates trust this file for indexes; the agents have their own copies of the cluster's CA.
            shutil.copyfile(f"{self.bench.pki}/ca.crt", self.directory / "pki/ca.crt")
            self.registry = ShapedRegistry(self.bench.storage, self.shape, in_cluster=True)
        except BaseException:
            self.take_down()
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure:
            for log in sorted(self.directory.glob("n*/agent.log")):
                rig.say("\n".join([f"{log}:", *log.read_text().splitlines()[-10:]]))
        self.registry.process.stop()
        self.take_down()

    def take_down(self) -> None:
        # Without the directory, `up` has failed and cleaned up, or has refused because another cluster exists.
        if self.directory.exists():
            self.run(SCRIPTS / "down")

    def run(self, *command: object, **variables: str) -> str:
        environment = os.environ | self.variables | variables | {"CHUNKD_PROGRAMS": rig.PROGRAMS, "CHUNKD_CLUSTER_DIR": str(self.directory)}
        return str(rig.run(*command, env=environment))

    def control(self, node: int, *arguments: object) -> Any:
        config = self.directory / f"n{node}/config.yaml"
        return json.loads(rig.run(f"{rig.PROGRAMS}/chunkctl", *arguments, "-o", "json", "--config", config))

    def agent(self, node: int) -> int:
        return int((self.directory / f"n{node}/agent.pid").read_text())

    def daemons(self, node: int) -> list[int]:
        """chunkd, chunksnap and both processes of chunkgate."""
        gate, snapshotter = ((self.directory / f"n{node}/{name}.pid").read_text().strip() for name in ("gate", "snapshotter"))
        workers = Path(f"/proc/{gate}/task/{gate}/children").read_text().split()
        return [self.agent(node), *map(int, [snapshotter, gate, *workers])]

    def limit_link(self, node: int, rate: str) -> None:
        self.run("bash", "-ec", '. "$0"; limit_link "chunkd-n$1" "$2"', SCRIPTS / "lib.sh", node, rate)

    def mount(self, node: int, image: Image) -> Path:
        target = self.directory / f"n{node}/mnt"
        target.mkdir(exist_ok=True)
        self.control(node, "mount", image.reference(self.registry.host), target)
        return target

    def bytes_by_source(self, node: int) -> dict[str, int]:
        """What a node has downloaded, by kind of source."""
        kinds: dict[str, int] = {}
        for source in self.control(node, "stat")["sources"]:
            kind = source["source"].split("/")[0]
            kinds[kind] = kinds.get(kind, 0) + source["bytes"]
        return kinds

    def wait_until_complete(self, node: int) -> None:
        def is_complete() -> bool:
            blobs = [blob for image in self.control(node, "images")["images"] for blob in image["blobs"]]
            return bool(blobs) and all(blob["graduated"] for blob in blobs)
        rig.until(300, f"node {node} has the whole image", is_complete)
