"""chunkd follows the redirects and token realms that the node's containerd follows, and no others.

Every address, the public ones too, is assigned to the loopback device of the test's own network namespace."""

import contextlib
import dataclasses
import http.client
import json
import os
import socket
import urllib.parse
from pathlib import Path

import grpc
import harness
import pytest
import rig
from rig.fleet import Fleet, MirrorNode, Node
from rig.memory_registry import Handler, Layer, MemoryRegistry
from rig.stand_ins.hub import Hub

pytestmark = pytest.mark.long

ADDRESSES = {"public": "11.9.0.1", "private": "10.9.0.1", "other-private": "192.168.9.1", "carrier": "100.64.9.1"}
DOMAINS = ("direct.test", "proxied.test")
NO_PROXY = ",".join(["127.0.0.1", ".direct.test", *ADDRESSES.values()])
HOSTS = {f"{name}.{domain}": address for name, address in ADDRESSES.items() for domain in DOMAINS}
HOSTS |= {address: address for address in ADDRESSES.values()}


@dataclasses.dataclass(frozen=True)
class Topology:
    registry: str
    target: str
    is_allowed: bool
    # Whether the target issues the registry's tokens. Otherwise it stores its layers.
    is_realm: bool = False


TOPOLOGIES = [
    Topology("public.direct.test", ADDRESSES["private"], False),
    Topology("public.direct.test", "private.direct.test", False),
    Topology("private.direct.test", "carrier.direct.test", False),
    Topology("private.direct.test", "other-private.direct.test", True),
    Topology(ADDRESSES["private"], ADDRESSES["other-private"], True),
    Topology("private.direct.test", "public.direct.test", True),
    Topology("public.direct.test", "private.direct.test", False, is_realm=True),
    Topology("private.direct.test", "other-private.direct.test", True, is_realm=True),
    Topology("public.direct.test", "private.proxied.test", True),
    Topology("private.proxied.test", "other-private.direct.test", False),
]


class Server(MemoryRegistry):
    def __init__(self, handler, name):
        self.name, self.agents = name, set()
        super().__init__(handler)
        self.host = f"{name}:{self.server_port}"

    def server_bind(self):
        self.server_address = (HOSTS[self.name], 0)
        super().server_bind()


class Target(Handler):
    def do_GET(self):
        self.server.agents.add(self.headers["User-Agent"].split("/")[0])
        if not self.path.startswith("/token"):
            return super().do_GET()
        body = json.dumps({"token": "granted"}).encode()
        self.respond(200, {}, len(body))
        self.wfile.write(body)

    do_HEAD = do_GET


class Leading(Handler):
    def is_authorized(self, repository):
        return not self.server.topology.is_realm or self.headers["Authorization"] == "Bearer granted"

    def challenge(self, repository):
        return f'Bearer realm="http://{self.server.target.host}/token",service="test"'

    def do_GET(self):
        if self.server.topology.is_realm or self.target()[2] not in self.server.layers:
            return super().do_GET()
        self.respond(307, {"Location": f"http://{self.server.target.host}{self.path}"})

    do_HEAD = do_GET


class Proxy(Handler):
    def do_GET(self):
        url = urllib.parse.urlsplit(self.path)
        with contextlib.closing(http.client.HTTPConnection(HOSTS[url.hostname], url.port, timeout=60)) as connection:
            connection.request(self.command, url._replace(scheme="", netloc="").geturl(), headers=dict(self.headers))
            reply = connection.getresponse()
            headers = dict(reply.getheaders())
            self.respond(reply.status, headers, int(headers["Content-Length"]))
            self.wfile.write(reply.read())

    do_HEAD = do_GET


@pytest.fixture(scope="module")
def disk(pytestconfig):
    is_contained = "\nrun /run tmpfs " in Path("/proc/self/mounts").read_text()
    if not is_contained or [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.skip("run it under scripts/contained --isolate")
    for address in ADDRESSES.values():
        rig.run("ip", "address", "replace", f"{address}/32", "dev", "lo")
    hosts = Path(rig.WORK, "hosts")
    hosts.write_text("127.0.0.1 localhost\n" + "".join(f"{address} {name}\n" for name, address in HOSTS.items() if name != address))
    rig.run("mount", "--bind", hosts, "/etc/hosts")
    try:
        with harness.container_disk(pytestconfig, 2) as directory:
            yield directory
    finally:
        rig.run("umount", "--lazy", "/etc/hosts")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


def serve(stack, topology):
    registry = stack.enter_context(Server(Leading, topology.registry))
    registry.topology, registry.target = topology, stack.enter_context(Server(Target, topology.target))
    registry.image = registry.push("app:1", [Layer.of_files({"data": os.urandom(1 << 20)})])
    registry.layers, registry.target.content = {layer.digest for layer in registry.image.layers}, registry.content
    return registry


def outcome(containerd, registry):
    """Whether the pull succeeds, and the programs that ask the target."""
    registry.target.agents.clear()
    try:
        containerd.pull(registry.image)
    except (rig.Failed, grpc.RpcError) as error:
        print(registry.topology, error)
        return False, registry.target.agents.copy()
    return True, registry.target.agents.copy()


def set_switches(containerd, is_on):
    """Returns whether this containerd now enforces the policy."""
    text = containerd.config.read_text()
    containerd.config.write_text(text.replace("destination_policy = true", f"destination_policy = {json.dumps(is_on)}"))
    return is_on and "destination_policy = true" in text


@pytest.mark.parametrize(("kind", "is_on"), [(Node, True), (Node, False), (MirrorNode, True)])
def test_as_containerd(disk, stack, kind, is_on):
    """a pull reaches the storage or token server with chunkd only if it does without, and then chunkd does the download"""
    proxy = f"http://{stack.enter_context(MemoryRegistry(Proxy)).host}"
    registries = [serve(stack, topology) for topology in TOPOLOGIES]
    fleet = stack.enter_context(Fleet(disk / "fleet", [stack.enter_context(MemoryRegistry()), *registries]))
    plain, node = fleet.without_chunkd(), kind(fleet, "node-1", rig.PROGRAMS)
    for containerd in (plain, node.containerd):
        containerd.prefix = [*containerd.prefix, "env", f"HTTP_PROXY={proxy}", f"NO_PROXY={NO_PROXY}"]
        is_enforced = set_switches(containerd, is_on)
    node.settings["proxy"] = {"http": proxy, "noProxy": NO_PROXY}
    node.configure()
    stack.enter_context(plain)
    fleet.nodes.append(node)
    node.__enter__()
    for registry in registries:
        is_allowed = registry.topology.is_allowed or not is_enforced
        assert outcome(plain, registry) == (is_allowed, {"containerd"} if is_allowed else set()), registry.topology
        succeeds, agents = outcome(node.containerd, registry)
        # containerd resolves the tag itself, and needs a token for that.
        own = {"containerd"} if is_allowed and registry.topology.is_realm else set()
        assert (succeeds, agents - own) == (is_allowed, {"chunkd"} if is_allowed else set()), registry.topology


def test_mounts(disk, stack):
    """a refused mount names the switch, which applies without a restart; the Hub's storage may have any private address"""
    registries = [serve(stack, topology) for topology in TOPOLOGIES if not topology.is_allowed and "proxied" not in topology.registry]
    hub = stack.enter_context(contextlib.closing(Hub(ADDRESSES["public"], cdn_host=ADDRESSES["private"])))
    model = disk / "model"
    model.mkdir()
    (model / "model.safetensors").write_bytes(os.urandom(1 << 20))
    hub.commit("org/model", model)
    fleet = stack.enter_context(Fleet(disk / "fleet", [stack.enter_context(MemoryRegistry()), *registries]))
    node = Node(fleet, "node-1", rig.PROGRAMS)
    node.settings["hub"] = {"endpoint": hub.endpoint}
    node.configure()
    fleet.nodes.append(node)
    node.__enter__()
    # containerd has read the file already, so its release does not matter.
    node.containerd.config.write_text("enforce_destination_policy = true\n")
    for registry in registries:
        assert is_refused(node, registry.image) and not registry.target.agents, registry.topology
    node.control("prefetch", "hf://org/model")
    assert any(entry["kind"] == "cdn" for entry in hub.log)
    node.containerd.config.write_text("enforce_destination_policy = false\n")
    for registry in registries:
        rig.until(30, f"{registry.topology} is allowed", lambda registry=registry: not is_refused(node, registry.image))
        assert registry.target.agents == {"chunkd"}


def is_refused(node, image):
    try:
        node.text("prefetch", image.reference)
    except rig.Failed as error:
        assert "enforce_destination_policy" in str(error)
        return True
    return False
