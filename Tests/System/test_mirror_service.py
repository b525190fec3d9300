"""What CI jobs that pull through the mirror service get, and what they cost their registries and their node."""

import base64
import concurrent.futures
import contextlib
import http.client
import json
import os
import re
import shutil
import socket

import harness
import pytest
import rig
from rig import mirror_service
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, Layer, MemoryRegistry, digest

JOBS = 24


def test_jobs_with_empty_stores(pytestconfig):
    """They begin together, on two mirror-only nodes and one with the snapshotter. Each copies a public and a private image."""
    with (harness.container_disk(pytestconfig, 4) as disk, MemoryRegistry() as public, MemoryRegistry() as private,
          Fleet(disk / "fleet", [public, private]) as fleet):
        images = {registry: registry.push(name, [Layer.of_files({"data": os.urandom(size << 20)}) for size in (9, 2)])
                  for registry, name in ((public, "builder:1"), (private, "private/base:1"))}
        services = []
        for is_mirror_only in (True, True, False):
            services.append(f"127.0.0.1:{rig.free_port()}")
            fleet.mirror_settings = {"serviceListen": services[-1], "serviceRegistries": [public.host, private.host]}
            node = fleet.add(mirror_only=is_mirror_only)
        node.settings["mirror"] |= fleet.mirror_settings
        fleet.restart(node)
        # One login for the service, as BuildKit has it.
        login = f"{private.host.replace(':', '_')}/{LOGIN['username']}:{LOGIN['password']}"

        def job(number):
            for image in images.values():
                target = disk / f"job-{number}"
                mirror_service.copy(mirror_service.through(services[number % 3], image), target, "--src-creds", login)
                assert mirror_service.has_layers(target, image), f"job {number} has wrong layers of {image.reference}"
                shutil.rmtree(target)

        for registry in images:
            registry.sent.clear()
        with concurrent.futures.ThreadPoolExecutor(JOBS) as pool:
            list(pool.map(job, range(JOBS)))
        for registry, image in images.items():
            copies = registry.sent.total() / sum(len(layer.blob) for layer in image.layers)
            print(f"{image.repository}: {copies:.3f} copies")
            assert copies <= 1.1, f"{image.repository}: {copies} copies: {registry.sent}"
        for node in fleet.nodes:
            pulls = [pull["reference"] for pull in node.request("/v1/stat").get("recentPulls") or []]
            assert not any(image.repository in name for name in pulls for image in images.values()), f"{node.name} has pulled {pulls}"


def test_stalled_jobs_leave_the_node_its_mirror(pytestconfig):
    """They request more layers than the mirror has download slots, or connections to the registry."""
    with harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry() as registry, Fleet(disk / "fleet", [registry]) as fleet:
        service = f"127.0.0.1:{rig.free_port()}"
        fleet.mirror_settings = {"serviceListen": service, "serviceRegistries": [registry.host]}
        node = fleet.add(mirror_only=True)
        layers = [Layer.of_files({"data": os.urandom(100_000)}) for _ in range(101)]
        own, *stalled = (registry.push(f"app-{number}:1", [layer]) for number, layer in enumerate(layers))
        seen = []
        with registry.holding(*layers[1:]), registry.observing(seen.append), contextlib.ExitStack() as connections:
            for image in stalled:
                connection = connections.enter_context(contextlib.closing(http.client.HTTPConnection(service)))
                connection.request("GET", f"/v2/{image.repository}/blobs/{image.layers[0].digest}?ns={registry.host}")
            rig.until(60, "the downloads begin", lambda: all(any(layer.digest in path for path in seen) for layer in layers[1:]))
            node.containerd.pull(own)
            pull = node.request("/v1/stat")["recentPulls"][0]
            assert pull["reference"] == f"{registry.host}/{own.repository}" and pull["originBytes"] == len(layers[0].blob), pull


@pytest.mark.parametrize("mode", ["mirror-only", "snapshotter"])
def test_privileged_port(pytestconfig, mode):
    """The agent has no privileges, and serves the chart's port, which other users cannot take."""
    port = 477
    with harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry() as registry, Fleet(disk / "fleet", [registry]) as fleet:
        image = registry.push("private/base:1", [Layer.of_files({"data": os.urandom(100_000)})])
        login = f"{registry.host.replace(':', '_')}/{LOGIN['username']}:{LOGIN['password']}"
        fleet.mirror_settings = {"serviceListen": f"0.0.0.0:{port}", "serviceRegistries": [registry.host]}
        node = fleet.add(mirror_only=mode == "mirror-only")
        node.settings["mirror"] |= fleet.mirror_settings
        node.configure()

        def check_service(name):
            node.start("chunkd")
            rig.until(60, "the service listens", lambda: rig.accepts(port))
            mirror_service.copy(mirror_service.through(f"127.0.0.1:{port}", image), disk / name, "--src-creds", login)
            assert mirror_service.has_layers(disk / name, image)

        def check_closed():
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", port), 5)
            assert not mirror_service.can_be_taken(port)

        node.kill("chunkd")
        check_service("first")
        node.kill("chunkd")
        check_closed()
        check_service("after-restart")
        node.power_off()
        node.sockets.mkdir()
        shutil.chown(node.sockets, "chunkd")
        node.power_on(with_agent=False)
        check_closed()
        check_service("after-boot")
        assert "another user could take" not in node.log("chunkd")


class Relay:
    """Sends the same requests to a registry and to its service."""

    def __init__(self, registry, port):
        self.registry, self.address, self.name = registry, ("127.0.0.1", port), registry.host.replace(":", "_")

    def ask(self, is_mirrored, path, password=None, source="127.0.0.1", **headers):
        """`path` is below /v2/, or else the target of a link."""
        if password:
            login = f"{self.name + '/' if is_mirrored else ''}{LOGIN['username']}:{password}"
            headers["Authorization"] = "Basic " + base64.b64encode(login.encode()).decode()
        address = self.address if is_mirrored else self.registry.server_address
        with contextlib.closing(http.client.HTTPConnection(*address, timeout=30, source_address=(source, 0))) as connection:
            connection.request("GET", path if path[0] == "/" else f"/v2/{self.name + '/' if is_mirrored else ''}{path}", headers=headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()

    def same(self, path, password=None):
        """Follows the links to further pages. Returns the status and the body of each."""
        def pages(is_mirrored, target):
            status, headers, body = self.ask(is_mirrored, target, password)
            link = re.match("<(.*)>", headers["Link"] or "")
            return [(status, body, headers["Content-Type"], headers["OCI-Filters-Applied"], headers["Docker-Content-Digest"]),
                    *(pages(is_mirrored, link[1]) if link else [])]

        plain = pages(False, path)
        assert pages(True, path) == plain, path
        return [page[:2] for page in plain]

    def image(self, name, size):
        image = self.registry.push(name, [Layer(os.urandom(size), digest(b""))])
        return image.layers[0], f"{image.repository}/blobs/{image.layers[0].digest}"

    def attach(self, image, tag, **fields):
        """Adds a copy of the image's manifest with these fields."""
        content = self.registry.content[image.repository]
        made = json.dumps(json.loads(content[image.tag]) | fields).encode()
        content |= {tag: made, digest(made): made}


@pytest.fixture(scope="module")
def relay(pytestconfig):
    with (harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry(mirror_service.FullHandler) as registry,
          mirror_service.Agent(disk / "agent", rig.free_port(), {registry.host: {"plainHTTP": True}}, quota="64MiB") as agent):
        yield Relay(registry, agent.port)


@pytest.mark.parametrize("repository", ["team/lists", "private/lists", "old/lists"])
def test_lists_and_large_manifests(relay, repository):
    password = LOGIN["password"] if repository.startswith("private/") else None
    image = relay.registry.push(f"{repository}:1", [Layer.of_files({"a": b"a"})])
    relay.attach(image, "large", annotations={"a": "x" * (3 << 20)})
    relay.attach(image, "signature", subject={"digest": image.manifest, "size": 1, "mediaType": "a/b"})
    relay.attach(image, "unusual", layers="only its client knows")
    paths = [f"{repository}/{path}" for path in
             ("tags/list", f"referrers/{image.manifest}?artifactType=a%2Fb", "manifests/large", "manifests/unusual")]
    tags, [referrers], [large], [unusual] = (relay.same(path, password) for path in paths)
    assert [json.loads(body)["tags"] for _, body in tags] == [["1", "large"], ["signature", "unusual"]]
    assert referrers[0] == 404 if repository.startswith("old/") else len(json.loads(referrers[1])["manifests"]) == 1
    assert len(large[1]) > 3 << 20 and unusual[0] == 200
    for path in paths if password else []:
        assert relay.ask(True, path)[0] == 401 and relay.ask(True, path, "wrong")[0] in (403, 404), f"another tenant gets {path}"


def test_lists_come_only_from_served_registries(relay):
    seen = []
    with MemoryRegistry(mirror_service.FullHandler) as other, other.observing(seen.append):
        image = other.push("app:1", [])
        for path in "tags/list", f"referrers/{image.manifest}":
            for target in f"/v2/{other.host.replace(':', '_')}/app/{path}", f"/v2/app/{path}?ns={other.host}":
                assert relay.ask(True, target)[0] == 404
    assert not seen


@pytest.mark.parametrize("count", [1, 3, 1024])
def test_ranges(relay, count):
    """They cost the registry what they cost without the service, and nothing once a job has needed most of the layer."""
    layer, path = relay.image(f"private/ranges-{count}:1", 3 << 20)
    spans = [(1_000_000 + 2000 * number, 1_000_099 + 2000 * number) for number in range(count)]

    def cost(is_mirrored, spans):
        relay.registry.sent.clear()
        status, headers, body = relay.ask(is_mirrored, path, LOGIN["password"], Range=asking(spans))
        if status == 200:
            assert body == layer.blob and len(body) < 2 * sum(last - first for first, last in spans)
            return relay.registry.sent.total()
        parts = [(headers["Content-Range"], body)]
        if boundary := headers.get_boundary():
            framed = (part.split(b"\r\n\r\n", 1) for part in (b"\r\n" + body).split(f"\r\n--{boundary}".encode())[1:-1])
            parts = [(head.decode().partition("Content-Range: ")[2], content) for head, content in framed]
        assert parts == [(f"bytes {first}-{last}/{len(layer.blob)}", layer.blob[first:last + 1]) for first, last in spans]
        return relay.registry.sent.total()

    def asking(spans):
        return "bytes=" + ",".join(f"{first}-{last}" for first, last in spans)

    assert cost(True, spans) == cost(False, spans)
    assert relay.ask(True, path, Range=asking(spans))[0] == 401
    cost(True, [(10, 20), (30, 3_000_000)])
    rig.until(30, "the layer is cached", lambda: cost(True, spans) == 0)
    assert relay.ask(True, path, Range=asking(spans))[0] == 401


def test_full_relay(relay):
    """A pod whose clients stop reading is refused at once, and leaves connections to other pods."""
    layer, path = relay.image("above-the-quota:1", 65 << 20)
    with mirror_service.stalled(relay.address, f"/v2/{relay.name}/{path}", 66, "127.0.1.1") as statuses:
        assert statuses == [200] * 64 + [503] * 2
        assert [relay.ask(True, "above-the-quota/manifests/1", source=source)[0] for source in ("127.0.1.1", "127.0.1.2")] == [503, 200]
        assert digest(relay.ask(True, path, source="127.0.1.2")[2]) == layer.digest
    rig.until(30, "the connections are free", lambda: relay.ask(True, path, source="127.0.1.1")[0] == 200)


def test_end_of_an_outage(relay):
    """The first job afterwards is served, and its layer is cached although its download has just failed."""
    _, other = relay.image("outage:0", 1000)
    layer, path = relay.image("outage:1", 100_000)
    assert [relay.ask(True, target)[0] for target in ("outage/manifests/1", other)] == [200, 200]
    with relay.registry.down():
        assert {relay.ask(True, target)[0] for target in [path] + ["outage/manifests/1"] * 10} == {502}
    for _ in range(3):
        assert relay.ask(True, "outage/manifests/1")[0] == 200 and relay.ask(True, path)[2] == layer.blob
    assert relay.registry.sent[layer.digest] < 2 * len(layer.blob)
