"""The mirror adds a source and takes none away. Each test runs the same pulls with and without chunkd."""

import base64
import contextlib
import grp
import json
import os
import re
import socket
import urllib.error
import urllib.request
from pathlib import Path

import harness
import pytest
import rig
from rig import cri
from rig.fleet import Fleet, MirrorNode, Node
from rig.memory_registry import Handler, Layer, MemoryRegistry

pytestmark = pytest.mark.long

MEBIBYTE = 1 << 20
CACHE_LOGIN = {"username": "robot", "password": "token"}
CACHE_AUTHORIZATION = "Basic " + base64.b64encode(b"robot:token").decode()
ONLY_THE_CACHE = ({"manifests": 0, "credentials": set(), "layers": []}, 1.0)


class Recording(Handler):
    def is_authorized(self, repository):
        self.server.requests.append((self.command, self.target()[1], self.headers))
        return self.headers["Authorization"] == CACHE_AUTHORIZATION if self.server.is_locked else super().is_authorized(repository)


class Registry(MemoryRegistry):
    def __init__(self, is_locked=False):
        self.is_locked, self.requests = is_locked, []
        super().__init__(Recording)

    def downloads(self, kind):
        return sum(request[:2] == ("GET", kind) for request in self.requests)

    def credentials(self):
        return {value for _, _, headers in self.requests for name in ("Authorization", "X-Chunkd-Key") if (value := headers[name])}


class RelayNode(MirrorNode):
    """As in the chart, the relay edits the node's hosts directory and derives the agent's."""

    def configure(self):
        for name in ("snapshotter", "gate", "credentials", "indexer"):
            self.settings.pop(name, None)
        if not self.settings["mirror"].get("only"):
            self.settings["mirror"] = {"enabled": True, "only": True, "registries": "*", "listen": f"127.0.0.1:{privileged_port()}"}
        self.settings["cluster"]["seeds"] = [node.address for node in self.fleet.nodes if node is not self]
        self.config.write_text(json.dumps(self.settings))
        for registry in self.fleet.registries:
            path = self.containerd.directory / "hosts" / registry.host / "hosts.toml"
            path.parent.mkdir(exist_ok=True)
            path.write_text(self.fleet.hosts_file(registry))

    def start(self, *daemons):
        if "relay" in daemons:
            self.processes["relay"] = rig.Process(self.command(
                "chunkctl", "mirror", "relay", "--to", self.sockets / "mirror.sock", "--certs-dir", self.containerd.directory / "hosts",
                "--for-agent", self.settings["hostsDir"], "--group", grp.getgrnam("chunkd").gr_gid, "--config", self.config),
                self.directory / "relay.log")
            rig.until(60, "the relay has written its files", Path(self.settings["hostsDir"], "_default/hosts.toml").exists)
        super().start(*(daemon for daemon in daemons if daemon != "relay"))


class Cluster(Fleet):
    """`hosts` has the hosts of each registry before the registry itself. `edit` changes containerd's configuration."""

    def __init__(self, directory, hosts, edit=str):
        super().__init__(directory, list(hosts))
        self.hosts, self.edit = hosts, edit

    def hosts_file(self, registry):
        return f'server = "http://{registry.host}"\n{self.hosts[registry]}'

    def configured(self, containerd):
        containerd.config.write_text(self.edit(containerd.config.read_text()))
        return containerd

    def join(self, kind):
        node = kind(self, f"node-{next(self.numbers)}", rig.PROGRAMS)
        self.configured(node.containerd)
        self.nodes.append(node)
        node.__enter__()
        self.await_members()
        return node


def privileged_port():
    for port in range(471, 1024):
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    raise rig.Failed("no privileged port is free")


@pytest.fixture(scope="module")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 2) as directory:
        yield directory


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.fixture
def start(request, disk, stack):
    clusters = []

    def started(hosts, edit=str):
        clusters.append(stack.enter_context(Cluster(disk / "fleet", hosts, edit)))
        return clusters[-1]

    yield started
    for node in [] if harness.has_passed(request) or not clusters else clusters[0].nodes:
        node.keep_logs()


def layer(mebibytes):
    return Layer.of_files({"data": os.urandom(mebibytes * MEBIBYTE)})


class Cached:
    """A public registry behind a pull-through cache. `password` says where the node has the cache's password."""

    def __init__(self, stack, password):
        self.password = password
        self.public, self.cache = stack.enter_context(Registry()), stack.enter_context(Registry(is_locked=password != "none"))
        # The public registry asks for credentials too, and must not get the cache's.
        self.repository = "private/app" if password == "pull" else "app"
        self.cache.content[f"proxy/{self.repository}"] = self.public.content[self.repository]
        table = f'host."http://{self.cache.host}/v2/proxy"'
        self.hosts = f'[{table}]\ncapabilities = ["pull", "resolve"]\noverride_path = true\n'
        if password == "header":
            self.hosts += f'[{table}.header]\nauthorization = "{CACHE_AUTHORIZATION}"\n'

    def pull(self, containerds):
        """Pulls a new image everywhere. Returns what the public registry has seen, and the cache's copies of its large layer."""
        image = self.public.push(f"{self.repository}:{os.urandom(4).hex()}", [layer(5), layer(1)])
        self.public.requests.clear()
        login = {"auth": CACHE_LOGIN} if self.password == "pull" else {}
        for containerd in containerds:
            containerd.cri("Image", "PullImage", image={"image": image.reference}, **login)
        seen = {"manifests": self.public.downloads("manifests"), "credentials": self.public.credentials(),
                # The snapshotter tells native images from others by the first byte of a layer.
                "layers": [each.digest for each in image.layers if self.public.sent[each.digest] > len(containerds)]}
        return seen, round(self.cache.sent[image.layers[0].digest] / len(image.layers[0].blob), 1)


def status_for_a_local_process(node, image):
    registry = image.reference.split("/")[0]
    url = f"http://{node.settings['mirror']['listen']}/v2/app/blobs/{image.layers[0].digest}?ns={registry}"
    try:
        return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60).status
    except urllib.error.HTTPError as error:
        return error.code


@pytest.mark.parametrize("kind", [RelayNode, Node])
def test_cache(stack, start, kind):
    cases = [Cached(stack, password) for password in ("none", "header", "pull")]
    cluster = start({stack.enter_context(Registry()): ""} | {case.public: case.hosts for case in cases})
    with cluster.without_chunkd() as plain:
        expected = {case.password: case.pull([plain]) for case in cases}
    nodes = [cluster.join(kind) for _ in range(2)]
    # The second node gets the layer from the first.
    found = {case.password: case.pull([node.containerd for node in nodes]) for case in cases}
    assert found == expected, found
    assert expected["header"] == ONLY_THE_CACHE, expected
    assert cases[1].cache.credentials() == {CACHE_AUTHORIZATION}
    # Only the cache has this image, and only containerd has the cache's password.
    image = cases[1].public.push("app:private", [layer(1)])
    cases[1].cache.content["proxy/app"] = cases[1].public.content.pop("app")
    nodes[0].containerd.pull(image)
    assert status_for_a_local_process(nodes[0], image) == 401


@pytest.mark.parametrize("kind", [RelayNode, Node])
def test_cache_whose_password_only_containerd_has(stack, start, kind):
    case = Cached(stack, "configuration")
    plugin = "io.containerd.grpc.v1.cri" if cri.version().startswith("1.") else "io.containerd.cri.v1.images"
    login = f'\n[plugins."{plugin}".registry.configs."{case.cache.host}".auth]\nusername = "robot"\npassword = "token"\n'
    cluster = start({stack.enter_context(Registry()): "", case.public: case.hosts}, lambda text: text + login)
    with cluster.configured(cluster.without_chunkd()) as plain:
        expected = case.pull([plain])
    found = case.pull([cluster.join(kind).containerd])
    assert found == expected == ONLY_THE_CACHE, found


def test_cold_cache_gets_no_head_for_a_layer(stack, start):
    """Distribution's proxy downloads a whole layer to answer one. The registry is down, so each layer needs a check of access."""
    case = Cached(stack, "header")
    cluster = start({stack.enter_context(Registry()): "", case.public: case.hosts})
    node = cluster.join(RelayNode)
    image = case.public.push("app:cold", [layer(5)])
    with case.public.down():
        node.containerd.pull(image)
    requests = {(method, headers["User-Agent"].split("/")[0]) for method, kind, headers in case.cache.requests if kind == "blobs"}
    assert requests == {("GET", "chunkd")}, requests


def with_parallel_ranges(text):
    """containerd 1.7 has none."""
    edited, count = re.subn(r"(concurrent_layer_fetch_buffer = )0", rf"\g<1>{2 * MEBIBYTE}", text)
    assert count or cri.version().startswith("1.")
    return edited


def pull_error(containerd, registry, interrupt=None):
    """The interruption comes while the pull waits for a later part of its layer. Returns the error, or None."""
    image = registry.push(f"unpacked/app:{os.urandom(4).hex()}", [layer(20)])
    with registry.holding_piece(image.layers[0], 8 * MEBIBYTE):
        pull = containerd.begin("Image", "PullImage", image={"image": image.reference})
        if interrupt:
            registry.await_held_piece()
            rig.until(60, "containerd has begun to write the layer", lambda: ingested(containerd) >= 7 * MEBIBYTE)
            interrupt()
    error = pull.exception(120)
    return error and error.details()


def ingested(containerd):
    with contextlib.suppress(FileNotFoundError):
        return sum(path.stat().st_size for path in containerd.directory.glob("root/io.containerd.content.v1.content/ingest/*/data"))
    return 0


@pytest.mark.parametrize("kind", [RelayNode, Node])
def test_replaced_pod(stack, start, kind):
    registry = stack.enter_context(Registry())
    cluster = start({registry: ""}, with_parallel_ranges)
    with cluster.configured(cluster.without_chunkd()) as plain:
        assert pull_error(plain, registry) is None
    node = cluster.join(kind)
    pod = ["relay", "chunkd"] if kind is RelayNode else ["chunkd"]

    def replace(end, daemons):
        def interrupt():
            for daemon in daemons:
                end(node.processes.pop(daemon))
            node.start(*pod)
        return interrupt

    ends = {"stopped": replace(rig.Process.stop, pod), "killed": replace(rig.Process.kill, pod)}
    if kind is RelayNode:
        ends["stopped, the agent first"] = replace(rig.Process.stop, pod[::-1])
    errors = {name: pull_error(node.containerd, registry, end) for name, end in ends.items()}
    assert errors == dict.fromkeys(ends), errors
