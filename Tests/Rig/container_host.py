"""One node on loopback with containerd and all three daemons, as the only member of its cluster."""

import contextlib
import functools
import json
import os
import pwd
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import rig
from rig import usage
from rig.cri import TIMEOUT, Containerd
from rig.memory_registry import Image, MemoryRegistry

DAEMONS = ("chunkgate", "chunksnap", "chunkd")


@functools.cache
def pki() -> Path:
    path = Path(rig.WORK, "host-pki")
    for arguments in (["init", path, "--trust-domain", "test.local"], ["issue", path, "pipeline", "--indexer"], ["issue", path, "node"]):
        rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", *arguments)
    rig.run("chown", "-R", "chunkd", path)
    return path


def index(image: Image, reuse: Image | None = None) -> Image:
    """Lets hosts pull the image lazily."""
    rig.run(f"{rig.PROGRAMS}/chunkctl", "image", "index", image.reference, "--plain-http", "--cert", pki() / "pipeline.crt",
            "--key", pki() / "pipeline.key", *(["--reuse", reuse.reference] if reuse else []))
    return image


def has_ended(pid: int) -> bool:
    """Its first thread may end before the others, which still have files open."""
    try:
        return os.listdir(f"/proc/{pid}/task") == [str(pid)] and Path(f"/proc/{pid}/stat").read_text().rsplit(") ", 1)[1][0] == "Z"
    except (FileNotFoundError, ProcessLookupError):
        return True


class Host:
    """containerd unpacks the images of the repositories `unpacked/*`. All other settings are the defaults."""

    daemons: tuple[str, ...] = DAEMONS

    def __init__(self, directory: Path, registry: MemoryRegistry, engine: str | None = None, programs: str = rig.PROGRAMS) -> None:
        self.directory, self.registry, self.programs = directory, registry, programs
        self.state, self.sockets, self.config = directory / "state", directory / "run", directory / "config.yaml"
        self.prefix = ["env", f"CHUNKD_ENGINE={engine}"] if engine else []
        self.processes: dict[str, rig.Process] = {}
        # A process whose mounts are the node's.
        self.mounts_of: int | str = "self"
        self.log_ends: dict[str, int] = {}
        self.state.mkdir(parents=True)
        address = f"127.0.0.1:{rig.free_port()}"
        self.settings: dict[str, Any] = {
            "stateDir": str(self.state), "runDir": str(self.sockets), "metrics": {"address": f"127.0.0.1:{rig.free_port()}"},
            "registries": {registry.host: {"plainHTTP": True}},
            "snapshotter": {"enabled": True, "unpacked": [f"{registry.host}/unpacked/*"]},
            "cluster": {"certFile": f"{pki()}/node.crt", "keyFile": f"{pki()}/node.key", "caFile": f"{pki()}/ca.crt",
                        "trustDomain": "test.local", "listen": address, "advertise": address}}
        self.config.write_text(json.dumps(self.settings))
        self.containerd = Containerd(directory / "containerd", registry)
        if "chunksnap" in self.daemons:
            self.containerd.derive(self.sockets / "snapshotter.sock", self.state)

    def __enter__(self) -> "Host":
        self.power_on()
        self.containerd.pull(self.containerd.pause)
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        if failure:
            self.keep_logs()
        self.power_off()
        shutil.rmtree(self.directory)

    def keep_logs(self) -> None:
        kept = Path(rig.TOP, ".build/logs", f"host-{os.getpid()}-{self.directory.name}")
        kept.mkdir(parents=True, exist_ok=True)
        for log in [*self.directory.glob("*.log"), self.containerd.directory / "containerd.log"]:
            shutil.copy(log, kept)
        rig.say("\n".join([*self.new_problems()[-10:], f"The logs are in {kept}"]))

    def command(self, program: str, *arguments: object) -> list[str]:
        variables = ["env", f"CONTAINERD_CONFIG={self.containerd.config}"] if program == "chunkd" else []
        return [*self.prefix, *variables, f"{self.programs}/{program}", *map(str, arguments)]

    def text(self, *arguments: object) -> str:
        """The output of chunkctl."""
        return str(rig.run(*self.command("chunkctl", *arguments, "--config", self.config)))

    def control(self, *arguments: object) -> Any:
        return json.loads(self.text(*arguments, "-o", "json"))

    def request(self, path: str) -> Any:
        """A GET of the agent's API, which is much cheaper than chunkctl."""
        return json.loads(rig.run("curl", "-sS", "--fail-with-body", "--unix-socket", self.sockets / "control.sock", f"http://chunkd{path}"))

    def log(self, daemon: str) -> str:
        path = self.directory / f"{daemon}.log"
        return path.read_text() if path.exists() else ""

    def new_problems(self) -> list[str]:
        """The lines that the daemons have logged since the last call, other than information."""
        found = []
        for daemon in self.daemons:
            with (self.directory / f"{daemon}.log").open() as log:
                log.seek(self.log_ends.get(daemon, 0))
                found += [line.strip() for line in log.readlines() if not re.search('"level": ?"(info|notice)"', line)]
                self.log_ends[daemon] = log.tell()
        return found

    @functools.cached_property
    def arguments(self) -> dict[str, list[object]]:
        user = f"{pwd.getpwnam('chunksnap').pw_uid}:{pwd.getpwnam('chunkd').pw_gid}"
        return {"chunkgate": [*self.text("gate-options").split(), "--indexers", pki() / "ca.crt"],
                "chunksnap": [*self.text("snapshot-options").split(), "--user", user], "chunkd": ["--config", self.config]}

    def begin(self, daemon: str) -> None:
        # A node whose settings name an engine, even `auto`, gets what a host without systemd gets.
        plain = ["env", "-u", "CHUNKGATE_DESCRIPTOR_STORE"] if "engine" in self.settings.get("gate", {}) else []
        self.processes[daemon] = rig.Process([*plain, *self.command(daemon, *self.arguments[daemon])], self.directory / f"{daemon}.log")

    def start(self, *daemons: str) -> None:
        for daemon in daemons:
            served = self.log("chunksnap").count("serving containerd")
            self.begin(daemon)
            if daemon == "chunkgate":
                rig.until(TIMEOUT, "chunkgate starts", (self.sockets / "gate.sock").exists)
            elif daemon == "chunksnap":
                rig.until(TIMEOUT, "chunksnap starts", lambda count=served: self.log("chunksnap").count("serving containerd") > count)
            else:
                self.await_agent()

    def await_agent(self) -> None:
        def check() -> None:
            if not self.request("/v1/stat")["gateConnected"]:
                raise rig.Failed("chunkd does not reach chunkgate")
        Containerd.retry(check)

    def pids(self, daemon: str) -> list[int]:
        """chunkgate has a keeper and a worker."""
        process = self.processes[daemon]
        return [process.pid, *(process.children() if daemon == "chunkgate" else [])]

    def kill(self, daemon: str) -> None:
        pids = self.pids(daemon)
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        self.processes.pop(daemon).kill()
        rig.until(TIMEOUT, f"{daemon} ends", lambda: all(map(has_ended, pids)))

    def replace_worker(self, upgrade: bool = False) -> None:
        """Kills chunkgate's worker, or has the keeper load its program again."""
        keeper, worker = self.pids("chunkgate")
        os.kill(*((keeper, signal.SIGHUP) if upgrade else (worker, signal.SIGKILL)))
        rig.until(TIMEOUT, "chunkgate has a new worker", lambda: has_ended(worker) and self.pids("chunkgate")[1:] not in ([], [worker]))

    @contextlib.contextmanager
    def agent_stopped(self) -> Iterator[None]:
        self.kill("chunkd")
        try:
            yield
        finally:
            self.start("chunkd")

    @contextlib.contextmanager
    def agent_frozen(self) -> Iterator[None]:
        os.kill(self.processes["chunkd"].pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self.processes["chunkd"].pid, signal.SIGCONT)

    def power_off(self) -> None:
        """Leaves only files."""
        try:
            self.containerd.stop()
        finally:
            for daemon in reversed(list(self.processes)):
                self.kill(daemon)
            for point in rig.mounts_beneath(str(self.directory), self.mounts_of):
                rig.run(*self.prefix, "umount", "--lazy", "--no-canonicalize", point)
            shutil.rmtree(self.sockets, ignore_errors=True)

    def power_on(self, with_agent: bool = True) -> None:
        self.start(*(self.daemons if with_agent else self.daemons[:-1]))
        self.containerd.start()

    def images(self) -> dict[str, Any]:
        """By manifest digest."""
        return {image["manifestDigest"]: image for image in self.request("/v1/images")["images"]}

    def is_complete(self, image: Image) -> bool:
        return all(blob["graduated"] for blob in self.images()[image.manifest]["blobs"])

    def await_complete(self, image: Image) -> None:
        def check() -> None:
            if not self.is_complete(image):
                raise rig.Failed(f"{image.reference} stays incomplete")
        Containerd.retry(check)

    def mounts(self) -> list[str]:
        """chunkgate's mount points, except the one directory of links that it keeps for all images."""
        return [point for point in rig.mounts_beneath(str(self.state / "gate")) if not point.endswith("/views/images")]

    def stored(self) -> list[str]:
        """What chunkgate stores of images."""
        return sorted(f"{kind}/{path.name}" for kind in ("blobs", "images", "layers", "lower", "mapped", "pulls")
                      for path in (self.state / "gate" / kind).glob("*") if path.name != "CACHEDIR.TAG")

    def cpu_seconds(self) -> dict[str, float]:
        pids = {daemon: self.pids(daemon) for daemon in self.processes} | {"containerd": [self.containerd.process.pid]}
        return {name: sum(map(usage.process_seconds, found)) for name, found in pids.items()}
