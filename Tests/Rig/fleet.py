"""Nodes on loopback that form a cluster, each with containerd and the settings that the chart gives a default snapshotter."""

import grp
import itertools
import json
import re
import shutil
import urllib.request
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import rig
from rig.container_host import Host, pki
from rig.cri import TIMEOUT, Containerd
from rig.memory_registry import Image, Layer, MemoryRegistry


def identity(name: str, *options: str) -> dict[str, str]:
    rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", pki(), name, "--force", *options)
    rig.run("chown", "-R", "chunkd", pki())
    return {"certFile": f"{pki()}/{name}.crt", "keyFile": f"{pki()}/{name}.key"}


def metric(address: str, name: str) -> float:
    """The sum of the series that begin with `name`."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=TIMEOUT) as response:
        lines = response.read().decode().splitlines()
    return sum(float(line.split()[-1]) for line in lines if line.startswith(name))


def peak_bytes(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) * 1024


class Indexer:
    """Each start has an empty cache, as a new pod has."""

    def __init__(self, directory: Path, programs: str) -> None:
        self.directory, self.programs = directory, programs
        self.address, self.metrics = (f"127.0.0.1:{rig.free_port()}" for _ in range(2))
        self.process: rig.Process | None = None

    def start(self) -> None:
        shutil.rmtree(self.directory, ignore_errors=True)
        (self.directory / "state").mkdir(parents=True)
        config = self.directory / "config.yaml"
        config.write_text(json.dumps({
            "stateDir": f"{self.directory}/state", "runDir": f"{self.directory}/run", "metrics": {"address": self.metrics},
            "cluster": identity("indexer") | {"caFile": f"{pki()}/ca.crt", "trustDomain": "test.local", "listen": self.address},
            "indexer": identity("signer", "--indexer")}))
        rig.run("chown", "-R", "chunkd", self.directory)
        command = [f"{self.programs}/chunkd", "--role", "indexer", "--config", str(config)]
        self.process = rig.Process(command, self.directory / "indexer.log")
        rig.until(TIMEOUT, "the indexer starts", lambda: rig.accepts(int(self.address.split(":")[1])))

    def stop(self) -> None:
        if self.process:
            self.process.stop()
        self.process = None

    def await_index(self, image: Image, seconds: float = TIMEOUT) -> None:
        log = self.directory / "indexer.log"
        rig.until(seconds, f"{image.reference} is indexed",
                  lambda: any("index created" in line and image.manifest in line for line in log.read_text().splitlines()))


class Node(Host):
    """It has its own mounts, since chunkgate would take another node's containers for its own."""

    def __init__(self, fleet: "Fleet", name: str, programs: str) -> None:
        super().__init__(fleet.directory / name, fleet.registries[0], programs=programs)
        self.name, self.fleet = name, fleet
        self.machine = rig.Process(["unshare", "--mount", "sleep", "infinity"], self.directory / "machine.log")
        process = f"/proc/{self.machine.pid}"
        rig.until(TIMEOUT, "the node has its mounts", lambda: Path(process, "comm").read_text() == "sleep\n")
        self.containerd.prefix, self.containerd.root = ["nsenter", f"--mount={process}/ns/mnt"], f"{process}/root"
        self.prefix, self.mounts_of = [*self.containerd.prefix], self.machine.pid
        self.address = self.settings["cluster"]["listen"]
        # An earlier node of this name may have been a holder.
        (pki() / f"{name}.crt").unlink(missing_ok=True)
        self.settings["cluster"] |= identity(name) | fleet.cluster_settings
        self.settings |= {
            "registries": {registry.host: {"plainHTTP": True} for registry in fleet.registries}, "gate": {"agentAwayDeadline": "10m"},
            "mirror": {"enabled": True, "registries": "*", "quota": "2GiB", "listen": f"127.0.0.1:{rig.free_port()}"},
            "hostsDir": f"{self.directory}/hosts-for-agent", "credentials": {"fromPulls": "disk"},
            "indexer": {"address": fleet.indexer.address}}
        self.configure()

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            super().__exit__(failure)
        finally:
            self.machine.kill()

    def binding_ports(self) -> list[str]:
        """A prefix for the agent, and for the program that binds the privileged ports of its services."""
        return ["env", f"PORTS_SOCKET={self.sockets}/ports.sock"]

    def begin(self, daemon: str) -> None:
        services = [self.settings["mirror"].get("serviceListen"), self.settings.get("hub", {}).get("listen")]
        if daemon != "chunkd" or not any(address and int(address.rsplit(":", 1)[1]) < 1024 for address in services):
            super().begin(daemon)
            return
        if "serve-node" not in self.processes:
            # As in the container `gate`, which has the pod's volume.
            volume = 'mount -t tmpfs run /run && mkdir /run/chunkd-doctor && exec "$@"'
            command = [*self.prefix, *self.binding_ports(), "unshare", "--mount", "sh", "-c", volume, "-",
                       f"{self.programs}/chunkctl", "serve-node", "/", "--config", str(self.config)]
            self.processes["serve-node"] = rig.Process(command, self.directory / "serve-node.log")
            rig.until(TIMEOUT, "serve-node starts", (self.sockets / "ports.sock").exists)
        self.processes[daemon] = rig.Process([*self.binding_ports(), *self.command(daemon, *self.arguments[daemon])],
                                             self.directory / f"{daemon}.log")

    def configure(self) -> None:
        """Writes the settings, and puts the mirror in front of the registries as the installer does."""
        self.settings["cluster"]["seeds"] = [node.address for node in self.fleet.nodes if node is not self]
        self.config.write_text(json.dumps(self.settings))
        own, derived = self.directory / "certs.d", self.containerd.directory / "hosts"
        if not own.exists():
            shutil.rmtree(derived)
        for registry in self.fleet.registries:
            (own / registry.host).mkdir(parents=True, exist_ok=True)
            (own / registry.host / "hosts.toml").write_text(self.fleet.hosts_file(registry))
        self.text("mirror", "derive", "--root", "/", "--from", own, "--for-containerd", derived, "--for-agent", self.settings["hostsDir"],
                  "--group", grp.getgrnam("chunkd").gr_gid)

    def metric(self, name: str) -> float:
        return metric(self.settings["metrics"]["address"], name)

    def certify_as_holder(self) -> None:
        """As the chart's issuer does for the nodes of `retain`. A running agent loads the new certificate by itself."""
        identity(self.name, "--holder")

    def live_peers(self) -> set[str]:
        return {peer["name"] for peer in self.request("/v1/peers")["peers"] if peer["state"] == "alive"}

    def pulled(self, image: Image) -> dict[str, Any]:
        """What `chunkctl explain` says of each layer, by diff ID."""
        return {layer.get("layer"): layer for layer in self.control("explain", image.reference)["pull"]}

    def has_attestations(self, layers: Sequence[Layer]) -> bool:
        stored = "".join(path.read_text() for path in (self.state / "agent/content").glob("*.voucher"))
        return all(layer.diff_id.removeprefix("sha256:") in stored for layer in layers)

    def await_attestations(self, image: Image, seconds: float = TIMEOUT) -> None:
        rig.until(seconds, f"{self.name} has attestations of {image.reference}", lambda: self.has_attestations(image.layers))


class MirrorNode(Node):
    """As with the chart's `mirrorOnly`: containerd has overlayfs, and only the agent and its relay run."""

    daemons = ("relay", "chunkd")

    def __init__(self, fleet: "Fleet", name: str, programs: str) -> None:
        super().__init__(fleet, name, programs)
        self.content = self.containerd.directory / "root/io.containerd.content.v1.content/blobs/sha256"
        for path in (self.content, self.directory / "blobs", self.sockets):
            path.mkdir(parents=True, exist_ok=True)
        rig.run(*self.prefix, "mount", "-o", "bind,ro", self.content, self.directory / "blobs")
        rig.run("chown", "chunkd", self.state, self.sockets)
        if fleet.discards_layers:
            config = self.containerd.config
            config.write_text(config.read_text().replace("discard_unpacked_layers = false", "discard_unpacked_layers = true"))

    def configure(self) -> None:
        for name in ("snapshotter", "gate", "hostsDir", "credentials", "indexer"):
            self.settings.pop(name, None)
        listen = self.settings["mirror"]["listen"]
        self.settings["mirror"] = {"enabled": True, "only": True, "registries": "*", "listen": listen} | self.fleet.mirror_settings
        self.settings["cluster"]["seeds"] = [node.address for node in self.fleet.nodes if node is not self]
        self.config.write_text(json.dumps(self.settings))
        for registry in self.fleet.registries:
            path = self.containerd.directory / "hosts" / registry.host / "hosts.toml"
            path.parent.mkdir(exist_ok=True)
            server, others = self.fleet.hosts_file(registry).split("\n", 1)
            capabilities = ["pull", "resolve"] if "tagFallback" in self.settings["cluster"] else ["pull"]
            path.write_text(f'{server}\n[host."http://{listen}"]\ncapabilities = {json.dumps(capabilities)}\n{others}')

    def start(self, *daemons: str) -> None:
        socket = self.sockets / "mirror.sock"
        commands = {"relay": self.command("chunkctl", "mirror", "relay", "--to", socket),
                    "chunkd": ["env", f"MIRROR_SOCKET={socket}", f"CONTAINERD_BLOBS={self.directory}/blobs", *self.command("chunkd")]}
        for daemon in daemons:
            self.processes[daemon] = rig.Process([*self.binding_ports(), *commands[daemon], "--config", self.config],
                                                 self.directory / f"{daemon}.log")
        if "chunkd" in self.processes:
            self.await_agent()

    def await_agent(self) -> None:
        Containerd.retry(lambda: self.request("/v1/stat"))
        Containerd.retry(lambda: rig.run("curl", "-fsSm", "10", "--noproxy", "*", f"http://{self.settings['mirror']['listen']}/v2/"))


class Fleet:
    def __init__(self, directory: Path, registries: Sequence[MemoryRegistry], indexer_programs: str = rig.PROGRAMS) -> None:
        self.directory, self.registries = directory, registries
        self.indexer = Indexer(directory / "indexer", indexer_programs)
        self.nodes: list[Node] = []
        self.numbers = itertools.count(1)
        # For the nodes that are added from now on.
        self.cluster_settings: dict[str, object] = {}
        # The same for mirror-only nodes, and containerd's discard_unpacked_layers on them.
        self.mirror_settings: dict[str, object] = {}
        self.discards_layers = False
        # The nodes' own mirror of a registry, such as Spegel.
        self.mirrors: dict[MemoryRegistry, MemoryRegistry] = {}

    def __enter__(self) -> "Fleet":
        self.indexer.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        while self.nodes:
            self.nodes.pop().__exit__(failure)
        self.indexer.stop()
        shutil.rmtree(self.directory)

    def hosts_file(self, registry: MemoryRegistry) -> str:
        """The node's own hosts.toml."""
        text = f'server = "http://{registry.host}"\n'
        if mirror := self.mirrors.get(registry):
            text += f'[host."http://{mirror.host}"]\ncapabilities = ["pull", "resolve"]\n'
        return text

    def without_chunkd(self, name: str = "plain") -> Containerd:
        """A containerd with overlayfs and the nodes' own hosts. The caller starts and stops it."""
        containerd = Containerd(self.directory / name, self.registries[0])
        for registry in self.registries:
            path = containerd.directory / "hosts" / registry.host / "hosts.toml"
            path.parent.mkdir(exist_ok=True)
            # containerd 1.7 ignores a file without a host table.
            path.write_text(self.hosts_file(registry) + ("" if registry in self.mirrors else "[host]\n"))
        return containerd

    def add(self, programs: str = rig.PROGRAMS, mirror_only: bool = False) -> Node:
        node = (MirrorNode if mirror_only else Node)(self, f"node-{next(self.numbers)}", programs)
        self.nodes.append(node)
        node.__enter__()
        self.await_members()
        return node

    def remove(self, node: Node) -> None:
        """It vanishes without a word, as a reclaimed machine does."""
        self.nodes.remove(node)
        node.__exit__(None)

    def restart(self, *nodes: Node) -> None:
        """Restarts their agents. That ends every short-lived cache, such as the compressed pieces of their last pulls."""
        for node in nodes:
            node.processes.pop("chunkd").stop()
            node.configure()
            node.start("chunkd")
        self.await_members()

    def await_members(self) -> None:
        for node in self.nodes:
            others = {other.name for other in self.nodes if other is not node}
            rig.until(TIMEOUT, f"{node.name} knows its peers", lambda node=node, others=others: others <= node.live_peers())
