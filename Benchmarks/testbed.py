"""New nodes from `cluster/up`, in two zones and with default settings, beside a shaped registry."""

import contextlib
import json
import os
import shutil
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import rig
from bench import Bench
from rig import nodes
from rig.shaped import Shape, ShapedRegistry

SCRIPTS = Path(rig.TOP, "cluster")


def evict(paths: Iterable[Path | str]) -> None:
    """Drops the clean pages of these files from the page cache."""
    for path in paths:
        with contextlib.suppress(FileNotFoundError), open(path, "rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


class Testbed:
    """Every round gets its own, so that no node remembers an image, its access order or the registry's speed."""

    def __init__(self, bench: Bench, count: int, shape: Shape, engine: str | None = None, settings: str = "",
                 programs: str | None = None, zones: str = "a b") -> None:
        self.bench, self.count, self.shape, self.settings = bench, count, shape, settings
        self.variables = {"CHUNKD_PROGRAMS": programs or rig.PROGRAMS} | ({"CHUNKD_ENGINE": engine} if engine else {})
        self.zones = zones
        self.directory = Path(nodes.DIRECTORY)
        # Programs that must end before the nodes do.
        self.clients = contextlib.ExitStack()

    def __enter__(self) -> "Testbed":
        settings = Path(rig.WORK, "settings.yaml")
        settings.write_text(f"snapshotter.enabled: true\n{self.settings}\n")
        try:
            self.run(SCRIPTS / "up", self.count, CHUNKD_SETTINGS=str(settings), CHUNKD_ZONES=self.zones,
                     CHUNKD_CLUSTER_OWNER=str(os.getpid()))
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
        self.clients.close()
        self.registry.process.stop()
        self.take_down()

    def take_down(self) -> None:
        # Without the directory, `up` has failed and cleaned up, or has refused because another cluster exists.
        if self.directory.exists():
            self.run(SCRIPTS / "down")

    def run(self, *command: object, **variables: str) -> str:
        environment = os.environ | self.variables | variables | {"CHUNKD_CLUSTER_DIR": str(self.directory)}
        return str(rig.run(*command, env=environment))

    def shell(self, script: str, *arguments: object, **variables: str) -> None:
        """Runs a script with the functions of `cluster/lib.sh`."""
        self.run("bash", "-ec", f'. "$0"; PROGRAMS=$(programs_directory); forget_settings; {script}', SCRIPTS / "lib.sh", *arguments,
                 **variables)

    def stop_node(self, node: int) -> None:
        self.shell('stop_containerd "$1"; for name in agent snapshotter gate; do stop "n$1/$name"; done', node)

    def await_members(self, node: int, count: int) -> None:
        self.shell('until_true 60 "node $1 does not see $2 nodes" sees "$1" "$2"', node, count)

    def node_directory(self, node: int) -> Path:
        return self.directory / f"n{node}"

    def control(self, node: int, *arguments: object, timeout: float = 600) -> Any:
        # Without the caller's tokens and endpoint for the Hub, which chunkctl would pass on.
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.node_directory(node))}
        config = self.node_directory(node) / "config.yaml"
        command = [f"{rig.PROGRAMS}/chunkctl", *arguments, "-o", "json", "--config", config]
        return json.loads(rig.run(*command, env=environment, timeout=timeout))

    def pid(self, node: int, name: str) -> int:
        return int((self.node_directory(node) / f"{name}.pid").read_text())

    def daemons(self, node: int) -> list[int]:
        """chunkd, chunksnap and both processes of chunkgate."""
        agent, snapshotter, gate = (self.pid(node, name) for name in ("agent", "snapshotter", "gate"))
        return [agent, snapshotter, gate, *map(int, Path(f"/proc/{gate}/task/{gate}/children").read_text().split())]

    def limit_link(self, node: int, rate: str) -> None:
        self.shell('limit_link "chunkd-n$1" "$2"', node, rate)

    def mount(self, node: int, reference: str) -> Path:
        target = self.node_directory(node) / "mnt"
        target.mkdir(exist_ok=True)
        self.control(node, "mount", reference, target)
        return target

    def received_bytes(self, node: int) -> int:
        """All that has arrived at the node's network interface, including protocol overhead."""
        return int(json.loads(rig.run("ip", "-n", f"chunkd-n{node}", "-s", "-j", "link", "show", "eth0"))[0]["stats64"]["rx"]["bytes"])

    def bytes_by_source(self, node: int) -> dict[str, int]:
        """What a node has downloaded, by kind of source."""
        kinds: dict[str, int] = {}
        for source in self.control(node, "stat")["sources"]:
            kind = source["source"].split("/")[0]
            kinds[kind] = kinds.get(kind, 0) + source["bytes"]
        return kinds

    def wait_until_complete(self, node: int, seconds: float = 300, is_verified: bool = True) -> None:
        """Without `is_verified`, until it has every chunk. The gate then still has to check the digests of whole layers."""
        def is_complete() -> bool:
            # Each question takes CPU time from the nodes.
            time.sleep(0.3)
            blobs = [blob for image in self.control(node, "images")["images"] for blob in image["blobs"]]
            return bool(blobs) and all(blob["graduated"] if is_verified else blob["residentChunks"] == blob["chunks"] for blob in blobs)
        rig.until(seconds, f"node {node} has the whole image", is_complete)

    def drop_page_cache(self, node: int) -> None:
        """Of all that the node stores, but not of the file systems that it has mounted."""
        os.sync()
        evict(rig.run("find", self.node_directory(node), "-xdev", "-type", "f", "-print0").split("\0")[:-1])
