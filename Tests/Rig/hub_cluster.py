"""Nodes from `cluster/up` beside the Hub stand-in, for the model benchmarks and for Tests/System/models."""

import contextlib
import ctypes
import http.client
import itertools
import json
import os
import re
import subprocess
import urllib.request
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Self

import rig
from rig.stand_ins.hub import Hub

HOST = "10.77.0.2"
HUB_PORT = 8080
ENDPOINT = f"http://{HOST}:{HUB_PORT}"
SERVICE_PORT = 4715
REGISTRY = f"{HOST}:5000"
CLONE_NEWNET = 0x40000000
TIMEOUT = 120


def prepare(*parts: str) -> Path:
    """Installs the clients and downloads the test model. Call it before starting a cluster, which has no outside network."""
    return Path(rig.run(f"{rig.TOP}/Tests/System/models/prepare", *parts, timeout=1800).strip())


@contextlib.contextmanager
def network_namespace(name: str) -> Iterator[None]:
    """Applies to the calling thread, and to the threads and processes that it starts."""
    def enter(descriptor: int) -> None:
        if ctypes.CDLL(None, use_errno=True).setns(descriptor, CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "setns")

    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{name}") as other:
        enter(other.fileno())
        try:
            yield
        finally:
            enter(original.fileno())


class Node:
    def __init__(self, cluster: "Cluster", number: int) -> None:
        self.cluster, self.number = cluster, number
        self.directory = cluster.directory / f"n{number}"
        self.config = self.directory / "config.yaml"
        self.address = f"10.77.0.{10 + number}"

    def command(self, *arguments: object) -> list[str]:
        return [f"{rig.PROGRAMS}/chunkctl", *map(str, arguments), "--config", str(self.config)]

    def attempt(self, *arguments: object, **variables: str) -> subprocess.CompletedProcess[bytes]:
        """Runs chunkctl, which may fail."""
        return subprocess.run(self.command(*arguments), env=self.cluster.environment | variables, stdin=subprocess.DEVNULL,
                              capture_output=True, timeout=TIMEOUT, check=False)

    def control(self, *arguments: object, **variables: str) -> Any:
        result = self.attempt(*arguments, "-o", "json", **variables)
        if result.returncode != 0:
            output = (result.stdout + result.stderr).decode(errors="replace")[-2000:]
            raise rig.Failed(f"node {self.number}: chunkctl {' '.join(map(str, arguments))}: status {result.returncode}: {output}")
        return json.loads(result.stdout)

    def client(self, *command: object, **variables: str) -> list[str]:
        """The command line of an unchanged client of the Hub on this node, with an empty cache."""
        own = {"HF_ENDPOINT": f"http://127.0.0.1:{SERVICE_PORT}", "HF_HOME": str(self.directory / f"hf/{next(self.cluster.counter)}")}
        settings = [f"{name}={value}" for name, value in (self.cluster.environment | own | variables).items()]
        return ["nsenter", f"--net=/run/netns/chunkd-n{self.number}", "env", "-i", *settings, *map(str, command)]

    def request(self, method: str, target: str, **headers: str) -> http.client.HTTPResponse:
        """Asks the node's Hub service, with the patience of the Hub's client."""
        connection = http.client.HTTPConnection("127.0.0.1", SERVICE_PORT, timeout=10)
        with network_namespace(f"chunkd-n{self.number}"):
            connection.request(method, target, headers=headers | {"Connection": "close"})
        return connection.getresponse()

    def mount_point(self) -> Path:
        target = self.directory / f"mnt/{next(self.cluster.counter)}"
        target.mkdir(parents=True)
        return target

    def mount(self, reference: str, *options: str, **variables: str) -> Path:
        target = self.mount_point()
        self.control("mount", *options, reference, target, **variables)
        return target

    def clear(self) -> None:
        """Unmounts and removes every image."""
        for target in rig.mounts_beneath(str(self.directory / "mnt")):
            self.control("umount", target)
        self.control("gc")

    def configure(self, line: str) -> None:
        with self.config.open("a") as file:
            print(line, file=file)

    def images(self) -> Any:
        return self.control("images")["images"]

    def resident_bytes(self) -> int:
        return sum(blob["residentBytes"] for image in self.images() for blob in image["blobs"])

    def blobs(self, size: int) -> list[Path]:
        """The stored files of this size."""
        found = []
        for path in self.directory.glob("state/gate/blobs/*/data"):
            with contextlib.suppress(FileNotFoundError):
                if 0 <= path.stat().st_size - size < 4096:
                    found.append(path)
        return found

    def received_bytes(self) -> int:
        """All that has arrived at the node's network interface, including protocol overhead."""
        link = json.loads(rig.run("ip", "-n", f"chunkd-n{self.number}", "-s", "-j", "link", "show", "eth0"))
        return int(link[0]["stats64"]["rx"]["bytes"])

    def metrics(self) -> str:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{self.address}:4711/metrics", timeout=30) as reply:
            return str(reply.read().decode())


class Cluster(contextlib.ExitStack):
    """While it is up, the caller is in the registry's network namespace, so no client can reach the real Hub."""

    def __init__(self, count: int, settings: str = "") -> None:
        super().__init__()
        self.directory = Path(rig.WORK, "cluster")
        self.settings = settings
        self.counter = itertools.count()
        self.nodes = [Node(self, number) for number in range(1, count + 1)]
        # The caller's tokens, proxies and Hub settings are left out.
        self.environment = {name: os.environ[name] for name in ("PATH", "CHUNKD_ENGINE") if name in os.environ}
        self.environment["HOME"] = str(self.directory / "home")
        self.client_environment = self.environment | {"HF_ENDPOINT": ENDPOINT} | {
            f"HF_HUB_DISABLE_{name}": "1" for name in ("XET", "TELEMETRY", "UPDATE_CHECK", "PROGRESS_BARS")}

    def __enter__(self) -> Self:
        settings = Path(rig.WORK, "settings.yaml")
        settings.write_text(f"hub.endpoint: {ENDPOINT}\n{self.settings}\n")
        self.callback(self.take_down)
        try:
            self.script("up", len(self.nodes), CHUNKD_SETTINGS=str(settings), CHUNKD_CLUSTER_OWNER=str(os.getpid()))
            Path(self.environment["HOME"]).mkdir()
            self.enter_context(network_namespace("chunkd-reg"))
            self.hub = self.enter_context(contextlib.closing(Hub(HOST, HUB_PORT)))
        except BaseException:
            self.close()
            raise
        return self

    def take_down(self) -> None:
        # Without the directory, `up` has failed and cleaned up, or has refused because another cluster exists.
        if self.directory.exists():
            self.script("down")

    def script(self, name: str, *arguments: object, **variables: str) -> None:
        variables |= {"CHUNKD_PROGRAMS": rig.PROGRAMS, "CHUNKD_CLUSTER_DIR": str(self.directory)}
        rig.run(f"{rig.TOP}/cluster/{name}", *arguments, env=self.environment | variables)

    def restart(self, *nodes: Node) -> None:
        """Restarts agents, and waits until all nodes see each other again."""
        # The first node has only itself as a seed, so it would have to wait for the others to contact it.
        seeds = json.dumps([f"{node.address}:4710" for node in self.nodes])
        for node in nodes:
            node.config.write_text(re.sub("seeds: .*", f"seeds: {seeds}", node.config.read_text()))
        self.script("scenarios/restart", ",".join(str(node.number) for node in nodes))
        rig.until(TIMEOUT, "the nodes see each other", lambda: all(
            sum(peer["state"] in ("alive", "self") for peer in node.control("peers")["peers"]) == len(self.nodes) for node in self.nodes))

    def start_indexer(self) -> None:
        self.script("indexer", "start")
        for node in self.nodes:
            node.configure(f'indexer: {{address: "{HOST}:4713"}}')
        self.restart(*self.nodes)

    @contextlib.contextmanager
    def awaiting_index(self) -> Iterator[None]:
        """Waits, at the end, until the indexer has created one more index."""
        def count() -> int:
            log = self.directory / "indexer.log"
            return log.read_text().count("index created") if log.exists() else 0

        before = count()
        yield
        rig.until(TIMEOUT, "the indexer creates an index", lambda: count() > before)

    def mount_at_once(self, nodes: Iterable[Node], reference: str, **variables: str) -> list[Path]:
        with ThreadPoolExecutor(len(self.nodes)) as pool:
            return list(pool.map(lambda node: node.mount(reference, **variables), nodes))

    def requests(self, **fields: object) -> list[dict[str, Any]]:
        """The entries of the stand-in's log that have these values."""
        return [entry for entry in self.hub.log if fields.items() <= entry.items()]

    def origin_bytes(self, **fields: object) -> int:
        return sum(entry["bytes"] for entry in self.requests(**fields))
