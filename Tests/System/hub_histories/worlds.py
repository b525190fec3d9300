"""Performs a history: once with the stand-in alone, and once with two nodes in front of another one."""

import contextlib
import dataclasses
import hashlib
import http.client
import json
import os
import re
import signal
import socket
import subprocess
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

import rig
from models.support import TOKEN, is_intact
from rig.hub_cluster import SERVICE_PORT, TIMEOUT, Cluster, network_namespace
from rig.stand_ins.hub import Hub, Json, Options

from .steps import PIECE, Event, Fetch, History
from .valve import Valve


class Programs(contextlib.ExitStack):
    """One programs.py for each set of packages, started when it is first needed."""

    def __init__(self, tools: Path, environment: dict[str, str]) -> None:
        super().__init__()
        self.tools = tools
        # A pause, or a busy machine, must not look like a failure to a client.
        self.environment = environment | {f"HF_HUB_{name}_TIMEOUT": str(TIMEOUT) for name in ("ETAG", "DOWNLOAD")}
        self.servers: dict[str, subprocess.Popen[str]] = {}
        self.lock = threading.Lock()

    def start(self, packages: str, **job: object) -> int:
        with self.lock:
            server = self.servers.get(packages) or self.servers.setdefault(packages, self.launch(packages))
            print(json.dumps(job), file=server.stdin, flush=True)
            return int(server.stdout.readline())

    def launch(self, packages: str) -> subprocess.Popen[str]:
        variables = {
            "1.33": {"PYTHONPATH": f"{self.tools}/venv/hub-1"},
            "0.36": {"PYTHONPATH": f"{self.tools}/older/hub-0.36"},
            "0.31 with hf_transfer": {"PYTHONPATH": f"{self.tools}/older/hub-0.31", "HF_HUB_ENABLE_HF_TRANSFER": "1"},
        }.get(packages, {})
        python = self.tools / ("datasets" if packages == "datasets" else "venv") / "bin/python3"
        return self.enter_context(subprocess.Popen([python, Path(__file__).with_name("programs.py"), packages], text=True,
                                                   env=self.environment | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE))


@dataclasses.dataclass(frozen=True)
class Call:
    """A request that counts against the Hub's rate limit."""

    method: str
    path: str
    range: str
    time: float


@dataclasses.dataclass
class Outcome:
    """What a fetch has given, and under which circumstances."""

    fetch: Fetch
    first_version: int
    may_read: bool
    is_alone: bool  # whether no other client runs meanwhile, and nothing interrupts it
    last_version: int = 0
    error: str = ""
    output: bytes = b""
    hub_calls: tuple[Call, ...] = ()
    has_paused: bool = False
    is_left_damaged: bool = False


@dataclasses.dataclass
class Material:
    """The file's versions, each in a directory that can be published."""

    repository: str
    name: str
    versions: list[bytes]
    directories: list[Path]


class World:
    """The clients use the stand-in itself."""

    def __init__(self, hub: Hub, programs: Programs, directory: Path) -> None:
        self.hub, self.programs, self.directory = hub, programs, directory

    def run(self, history: History, material: Material) -> list[Outcome]:
        self.history, self.material, self.version, self.is_revoked = history, material, 0, False
        self.outcomes: list[Outcome] = []
        self.damaged: set[tuple[int, int]] = set()
        self.repository = f"datasets/{material.repository}"
        self.hub.log.clear()
        self.hub.options = Options(redirect=history.hub != "mirror", limits_anonymous=history.hub == "limited", cdn_ignores_token=True)
        self.hub.restrict(self.repository, history.access, [TOKEN])
        self.hub.commit(self.repository, material.directories[0])
        for step in history.steps:
            self.fetch(step) if isinstance(step, Fetch) else self.happen(step)
        return self.outcomes

    def happen(self, event: Event) -> None:
        if event.name == "move":
            self.version += 1
            self.hub.commit(self.repository, self.material.directories[self.version])
        elif event.name == "revoke":
            self.is_revoked = True
            self.hub.restrict(self.repository, self.history.access, [])

    def endpoint(self, valve: Valve, node: int) -> str:
        # Version 1.33 takes a CDN on the Hub's own host for the Hub.
        hub, cdn = (valve.forward(lambda url=url: socket.create_connection((url.hostname, url.port)), host)
                    for url, host in ((urlsplit(self.hub.endpoint), "127.0.0.1"), (urlsplit(self.hub.cdn), "127.0.0.2")))
        self.hub.cdn_by_host[hub] = f"http://{cdn}"
        return f"http://{hub}"

    def break_connections(self, valve: Valve, event: Event) -> None:
        """To a client of the Hub itself, a server that restarts is a connection that breaks."""
        valve.cut()

    def is_left_damaged(self, fetch: Fetch, requests: list[Json]) -> bool:
        """`requests` are those that the stand-in has received during the fetch."""
        return False

    def hub_calls(self) -> tuple[Call, ...]:
        """A node may still be downloading the file of an earlier history."""
        others = re.compile(f"/test/(?!{self.material.repository.partition('/')[2]}\\b)")
        return tuple(Call(entry["method"], entry["path"], entry["range"] or "", entry["time"])
                     for entry in list(self.hub.log) if entry["kind"] != "cdn" and not others.search(entry["path"]))

    def set_origin(self, fetch: Fetch | None) -> None:
        origin, options = fetch.origin if fetch else "", self.hub.options
        options.corrupt = [self.material.name] if origin == "corrupt" else []
        options.reject_resolve = int(origin == "throttled")
        options.hold_from = None if origin != "held" else 0 if fetch.pause is None else (fetch.pause // PIECE + 1) * PIECE
        self.hub.is_holding.clear()

    def fetch(self, fetch: Fetch, is_nested: bool = False) -> None:
        may_read = self.history.access == "public" or fetch.has_token and not self.is_revoked
        outcome = Outcome(fetch, self.version, may_read, is_alone=not (is_nested or fetch.meanwhile))
        directory = self.directory / self.material.repository / str(len(self.outcomes))
        directory.mkdir(parents=True)
        self.outcomes.append(outcome)
        result, calls, was_damaged = directory / "result", len(self.hub_calls()), (fetch.node, self.version) in self.damaged
        logged = len(self.hub.log)
        self.set_origin(fetch)
        with Valve(fetch.pause) as valve:
            job = {"function": fetch.client.function, "directory": str(directory), "endpoint": self.endpoint(valve, fetch.node),
                   "repository": self.material.repository, "name": self.material.name, "token": TOKEN * fetch.has_token,
                   "part": fetch.part, "form": fetch.form}
            group = self.programs.start(fetch.client.packages, **job)
            try:
                if fetch.pause is not None:
                    outcome.has_paused = self.await_pause(valve, result)
                    is_killed = self.interrupt(fetch, valve, group, result)
                    self.set_origin(None)
                    valve.release()
                    if is_killed:
                        group = self.programs.start(fetch.client.packages, **job)
                with contextlib.suppress(rig.Failed):
                    rig.until(TIMEOUT // 2, "the client ends", result.exists)
            finally:
                if not result.exists():
                    kill(group)
                self.set_origin(None)
        outcome.error = result.read_text() if result.exists() else "it does not end"
        outcome.output = b"" if outcome.error else (directory / "output").read_bytes()
        outcome.last_version, outcome.hub_calls = self.version, self.hub_calls()[calls:]
        if was_damaged and not (outcome.error or fetch.client.reads_part or fetch.meanwhile or fetch.origin):
            outcome.is_left_damaged = self.is_left_damaged(fetch, self.hub.log[logged:])

    def await_pause(self, valve: Valve, result: Path) -> bool:
        """False if the client has ended, or waits for a node that waits for the origin."""
        with contextlib.suppress(rig.Failed):
            rig.until(TIMEOUT // 2, "the pause", lambda: valve.budget == 0 or result.exists() or self.hub.is_holding.is_set())
            # Either order of what follows is a valid history. This only makes the more interesting one likely.
            rig.until(1.5, "the pause", lambda: valve.budget == 0 or result.exists())
        # The same: the client should have stored what it has received.
        time.sleep(0.1)
        return valve.budget == 0

    def interrupt(self, fetch: Fetch, valve: Valve, group: int, result: Path) -> bool:
        """Returns whether the client was killed."""
        is_killed = False
        for step in fetch.meanwhile:
            if isinstance(step, Fetch):
                self.fetch(step, is_nested=True)
            elif step.name == "kill":
                if not result.exists():
                    kill(group)
                if is_killed := not result.exists():
                    valve.cut()
            elif step.name in ("cut", "restart"):
                self.break_connections(valve, step)
            else:
                self.happen(step)
        return is_killed


def kill(group: int) -> None:
    def is_gone() -> bool:
        try:
            os.kill(group, 0)
        except ProcessLookupError:
            return True
        with contextlib.suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)
        return False

    rig.until(TIMEOUT, "a killed client ends", is_gone)


class ServiceWorld(World):
    """The clients use the Hub services of a cluster."""

    def __init__(self, cluster: Cluster, programs: Programs, directory: Path) -> None:
        super().__init__(cluster.hub, programs, directory)
        self.cluster = cluster

    def run(self, history: History, material: Material) -> list[Outcome]:
        for node in self.cluster.nodes:
            node.clear()
        if not self.hub.options.redirect:
            self.forget_mirror()
        outcomes = super().run(history, material)
        if strays := [entry for entry in list(self.hub.log) if "chunkd" not in (entry["agent"] or "")]:
            raise rig.Failed(f"a client has gone past its endpoint: {strays[0]}")
        return outcomes

    def forget_mirror(self) -> None:
        """An agent treats its endpoint as a mirror until that redirects for a large file. No history may inherit this."""
        directory = self.directory / "redirected"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "large.bin").write_bytes(b"in LFS")
        self.hub.options = Options()
        self.hub.commit("test/redirected", directory)
        for node in self.cluster.nodes:
            with (network_namespace(f"chunkd-n{node.number}"),
                  contextlib.closing(http.client.HTTPConnection("127.0.0.1", SERVICE_PORT, timeout=TIMEOUT)) as connection):
                connection.request("HEAD", "/test/redirected/resolve/main/large.bin")
                if (status := connection.getresponse().status) != 307:
                    raise rig.Failed(f"node {node.number} answers for a large file with status {status}")

    def endpoint(self, valve: Valve, node: int) -> str:
        return "http://" + valve.forward(lambda: self.connect(node))

    @staticmethod
    def connect(node: int) -> socket.socket:
        with network_namespace(f"chunkd-n{node}"):
            return socket.create_connection(("127.0.0.1", SERVICE_PORT))

    def listens(self, node: int) -> bool:
        with contextlib.suppress(ConnectionError), self.connect(node):
            return True
        return False

    def break_connections(self, valve: Valve, event: Event) -> None:
        if event.name == "restart":
            # The client learns of it when the service is back. It would give up on one that is slow to start.
            budget, valve.budget = valve.budget, 0
            self.happen(event)
            valve.budget = budget
        valve.cut()

    def copies(self, node: int) -> list[Path]:
        """A late download of an earlier history may have left another file of the same size."""
        content = self.material.versions[self.version]
        # docs/internals/formats: "File layers" in models.md, and "Residency map" in store.md
        name = hashlib.sha256(b"chunkd file 1\0" + hashlib.sha256(content).digest() + len(content).to_bytes(8, "little")).digest()
        found = []
        for path in self.cluster.nodes[node - 1].blobs(len(content)):
            with contextlib.suppress(FileNotFoundError):
                if name in path.with_name("map").read_bytes():
                    found.append(path)
        return found

    def happen(self, event: Event) -> None:
        node = self.cluster.nodes[event.node - 1]
        if event.name == "restart":
            self.cluster.restart(node)
            rig.until(TIMEOUT, "the service listens", lambda: self.listens(event.node))
        elif event.name == "evict":
            node.clear()
        elif event.name == "damage":
            for path in self.copies(event.node):
                # The gate refuses this while it repairs the file.
                with contextlib.suppress(OSError), path.open("r+b", buffering=0) as file:
                    os.pwrite(file.fileno(), bytes([self.material.versions[self.version][event.offset] ^ 1]), event.offset)
                    self.damaged.add((event.node, self.version))
        else:
            super().happen(event)

    def read_again(self, fetch: Fetch) -> bytes:
        with (network_namespace(f"chunkd-n{fetch.node}"),
              contextlib.closing(http.client.HTTPConnection("127.0.0.1", SERVICE_PORT, timeout=TIMEOUT)) as connection):
            connection.request("GET", f"/{self.repository}/resolve/main/{self.material.name}",
                               headers={"Authorization": f"Bearer {TOKEN}"} if fetch.has_token else {})
            return connection.getresponse().read()

    def is_left_damaged(self, fetch: Fetch, requests: list[Json]) -> bool:
        node, content = fetch.node, self.material.versions[self.version]
        # A node downloads a file again that it has under another right, and the client may get the draft instead of the stored copy.
        # Then the next read must bring the repair.
        pieces = {f"bytes={first}-{min(first + PIECE, len(content)) - 1}" for first in range(0, len(content), PIECE)}
        is_drafted = len(pieces) > 1 and pieces <= {entry["range"] for entry in requests}
        if is_drafted and self.read_again(fetch) != content:
            raise rig.Failed(f"node {node} does not serve the right bytes from its damaged copy:\n{self.history}")
        with contextlib.suppress(rig.Failed):
            rig.until(TIMEOUT // 2, "the repair", lambda: all(is_intact(path, content) for path in self.copies(node)))
            return False
        return True
