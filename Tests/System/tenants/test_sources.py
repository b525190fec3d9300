"""Every successful pull leaves an image that can be read to its end, whoever pulled its layers first.

Each test runs on containerd with overlayfs, and then on a node with the chart's settings. The results must be equal.
"""

import contextlib
import dataclasses
import gzip
import itertools
import json
import pwd
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor, wait

import harness
import pytest
import rig
from rig import cri
from rig.container_host import index
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, Handler, Layer, MemoryRegistry, busybox

# Its last bytes, from which a node derives a layer's key.
SAMPLE = 4096


class Registry(MemoryRegistry):
    def __init__(self):
        super().__init__(FaultyHandler)
        # Ranges of these blobs wait for the event. containerd asks for none, so only lazy layers stay incomplete.
        self.late, self.released = set(), threading.Event()
        # By repository: `wrong` bytes in blobs, blobs that `hang`, `failing` with 500, or `limited` manifests for anonymous clients.
        self.faults = {}
        # A request to a `paused` repository sets the first, and waits for the second.
        self.has_arrived, self.may_continue = threading.Event(), threading.Event()


class FaultyHandler(Handler):
    def do_GET(self):
        repository, kind, name = self.target()
        span = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers["Range"] or "")
        if name in self.server.late and span and int(span[2]) - int(span[1]) >= SAMPLE:
            self.server.released.wait()
        while kind == "blobs" and self.server.faults.get(repository) == "hang":
            time.sleep(0.1)
        if self.server.faults.get(repository) == "paused":
            self.server.has_arrived.set()
            self.server.may_continue.wait(cri.TIMEOUT)
        if self.path.startswith("/token"):
            token = json.dumps({"token": "account" if self.headers["Authorization"] else "anonymous"}).encode()
            self.respond(200, {"Content-Type": "application/json"}, len(token))
            return self.wfile.write(token)
        if self.server.faults.get(repository) == "failing":
            return self.respond(500, {})
        if self.server.faults.get(repository) == "limited":
            if not self.headers["Authorization"]:
                return self.respond(401, {"WWW-Authenticate": f'Bearer realm="http://{self.server.host}/token",service="test"'})
            if self.headers["Authorization"] == "Bearer anonymous" and kind == "manifests":
                return self.respond(429, {})
        return super().do_GET()

    do_HEAD = do_GET

    def do_POST(self):
        if not self.path.startswith("/token"):
            return super().do_POST()
        self.rfile.read(int(self.headers["Content-Length"]))
        return self.respond(404, {})

    def send_piece(self, piece):
        repository, kind, _ = self.target()
        super().send_piece(bytes(len(piece)) if kind == "blobs" and self.server.faults.get(repository) == "wrong" else piece)


class OpenHandler(Handler):
    """Like Spegel, it serves what it has to anyone."""

    def is_authorized(self, _):
        return True


class Side:
    """One of the two runs of a test. Both get the same files, in repositories of their own."""

    numbers = itertools.count(1)

    def __init__(self, fleet, containerd, node, seed):
        self.fleet, self.containerd, self.node = fleet, containerd, node
        self.registry, self.mirrored = fleet.registries
        self.random, self.suffix = random.Random(seed), f"-{next(self.numbers)}"

    def layers(self):
        shell = Layer.of_files({"busybox": busybox(), "salt": self.random.randbytes(16)})
        return [shell, Layer.of_files({"data": self.random.randbytes(3 << 20)})]

    def push(self, repository, layers, registry=None, is_indexed=False):
        registry = registry or self.registry
        image = registry.push(f"source{next(self.numbers)}:1", layers)
        if is_indexed and self.node:
            index(image)
        return self.copy(image, repository, registry)

    def copy(self, image, repository, registry=None):
        registry, repository = registry or self.registry, repository + self.suffix
        registry.content[repository] = dict(registry.content[image.repository])
        return dataclasses.replace(image, reference=f"{registry.host}/{repository}:1", repository=repository)

    def share(self, image):
        """The other mirror has all but the layers."""
        layers = {layer.digest for layer in image.layers}
        content = self.mirrored.content[image.repository]
        self.fleet.mirrors[self.mirrored].content[image.repository] = {name: content[name] for name in content.keys() - layers}

    def pull(self, image, password=None):
        """The image's ID, or None."""
        login = {"auth": LOGIN | {"password": password}} if password else {}
        with contextlib.suppress(rig.Failed):
            return self.containerd.cri("Image", "PullImage", image={"image": image.reference}, **login).image_ref
        return None

    @contextlib.contextmanager
    def first(self, image, password=None, registry=None):
        """Pulls an image, whose last layer stays incomplete until the end."""
        registry = registry or self.registry
        registry.late, registry.released = {image.layers[-1].digest}, threading.Event()
        try:
            assert self.pull(image, password), f"{image.reference} is not pulled"
            yield
            assert not self.node or not self.node.is_complete(image), f"{image.reference} is not lazy"
        finally:
            registry.released.set()

    def read(self, image):
        """The hash of its data, or the error."""
        with self.containerd.container(image) as container:
            try:
                return self.containerd.execute(container, "/busybox", "sha256sum", "/data")
            except rig.Failed as error:
                assert self.node, error
                return str(error)

    def kill_agent(self):
        if self.node:
            self.node.kill("chunkd")
            self.node.start("chunkd")


@pytest.fixture(scope="module")
def fleet(request):
    with harness.container_disk(request.config, 6) as disk, Registry() as first, Registry() as second, MemoryRegistry(OpenHandler) as other:
        found = Fleet(disk / "fleet", [first, second])
        found.mirrors[second] = other
        with found:
            found.add()
            yield found


@pytest.fixture(scope="module")
def plain(fleet):
    with fleet.without_chunkd() as containerd:
        yield containerd


@pytest.fixture
def sides(request, fleet, plain, seed):
    (node,) = fleet.nodes
    with harness.on_failure(request, node.keep_logs):
        yield Side(fleet, plain, None, seed), Side(fleet, node.containerd, node, seed)


def as_on_overlayfs(result):
    """Makes a test of a function of one side."""
    def test(sides):
        expected, found = map(result, sides)
        assert found == expected, f"{found}, and {expected} on overlayfs"

    return test


@as_on_overlayfs
def test_new_token(side):
    """A job's token ends with the job, and the next job pulls the same tag."""
    image = side.push("private/ci", side.layers(), is_indexed=True)
    with side.first(image, LOGIN["password"]):
        side.registry.passwords[image.repository] = "next job"
        pulls = [bool(side.pull(image, password)) for password in (LOGIN["password"], None, "next job")]
    return pulls, side.read(image)


@as_on_overlayfs
def test_promoted(side):
    """The kubelet has just tried the same secret for a repository that it does not open."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted, closed = (side.copy(staged, name) for name in ("private/production", "private/closed"))
    side.registry.passwords[promoted.repository] = "production"
    with side.first(staged):
        assert not side.pull(closed, "production") and side.pull(promoted, "production")
        side.kill_agent()
        del side.registry.content[staged.repository]
    return side.read(promoted)


@contextlib.contextmanager
def outage(side, cleanup, on_kubernetes=True):
    """The agent is down. What tells it of containerd's images runs until `cleanup` ends: the watchdog, or a host's service."""
    if not (node := side.node):
        yield
        return
    address, log = f"{node.containerd.directory}/sock", node.directory / f"reporter{side.suffix}.log"
    watch = ["chunksnap", "watch", f"--run-dir={node.sockets}", f"--agent-uid={pwd.getpwnam('chunkd').pw_uid}",
             f"--containerd={address}", f"--mirror={node.settings['mirror']['listen']}", f"--hosts-dir={node.directory}/unused"]
    report = ["chunkctl", "layers", "report", f"--address={address}", f"--config={node.config}"]
    with node.agent_stopped():
        cleanup.callback(rig.Process(node.command(*(watch if on_kubernetes else report)), log).stop)
        rig.until(cri.TIMEOUT, "containerd's images are listed", lambda: "cannot report new images yet" in log.read_text())
        yield


def pull_without_agent(side, on_kubernetes):
    """The second pull bypasses the mirror, from which this node takes no credentials.

    When the agent returns, a read waits, and the first repository is gone.
    """
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "production")
    with contextlib.ExitStack() as cleanup:
        cleanup.enter_context(settings(side.node, "credentials", fromPulls="off"))
        pool = cleanup.enter_context(ThreadPoolExecutor(1))
        with side.first(staged), outage(side, cleanup, on_kubernetes):
            assert side.pull(promoted)
            del side.registry.content[staged.repository]
            if side.node and not on_kubernetes:
                # A node with peers keeps its readers waiting anyway, until it has joined them.
                alone = {name: value for name, value in side.node.settings.items() if name not in ("cluster", "indexer")}
                side.node.config.write_text(json.dumps(alone))
            read = pool.submit(side.read, promoted)
            wait([read], timeout=3)
        return read.result()


@as_on_overlayfs
def test_without_agent(side):
    return pull_without_agent(side, on_kubernetes=True)


@as_on_overlayfs
def test_without_agent_on_host(side):
    return pull_without_agent(side, on_kubernetes=False)


def pull_around_outage(side, image, password, ends_in_outage, after_outage=lambda: None):
    """A pull begins while the agent is down. Like the kubelet, this repeats it if it fails: `interrupted-pull`."""
    if not side.node:
        after_outage()
        return side.pull(image, password)
    registry = side.registry
    registry.has_arrived, registry.may_continue = threading.Event(), threading.Event()
    registry.faults[image.repository] = "paused"
    with ThreadPoolExecutor(1) as pool:
        with side.node.agent_stopped():
            pull = pool.submit(side.pull, image, password)
            assert registry.has_arrived.wait(cri.TIMEOUT)
            if ends_in_outage:
                registry.may_continue.set()
                pull.result()
        after_outage()
        registry.may_continue.set()
        return pull.result() or side.pull(image, password)


@as_on_overlayfs
def test_private_without_agent(side):
    """The pull's credentials bypass the mirror too, and then the first repository is deleted."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "private/production")
    with side.first(staged):
        assert pull_around_outage(side, promoted, LOGIN["password"], ends_in_outage=True)
        del side.registry.content[staged.repository]
    return side.read(promoted)


@as_on_overlayfs
def test_new_token_in_restart(side):
    """The next job's token bypasses the mirror, and the agent is back before its pull reaches the layers."""
    image = side.push("private/ci", side.layers(), is_indexed=True)
    with side.first(image, LOGIN["password"]):
        side.registry.passwords[image.repository] = "next job"
        assert pull_around_outage(side, image, "next job", ends_in_outage=False)
    return side.read(image)


@as_on_overlayfs
def test_overtaken_in_restart(side):
    """A pull has bypassed the mirror. Before it reaches the layers, the mirror sees another tenant's pull of them."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "private/production")

    def overtake():
        assert side.pull(staged)

    with side.first(staged):
        assert pull_around_outage(side, promoted, LOGIN["password"], ends_in_outage=False, after_outage=overtake)
        del side.registry.content[staged.repository]
    return side.read(promoted)


def after_unseen_pull(side, pull):
    """`pull` hides its credentials from the agent. The first repository is deleted as soon as it has returned."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "private/production")
    unrelated = side.push("unrelated", side.layers()[:1])

    def promote():
        assert pull(staged, promoted)
        del side.registry.content[staged.repository]

    with ThreadPoolExecutor(1) as pool:
        with side.first(staged):
            side.kill_agent()
            pulled = pool.submit(promote)
            wait([pulled], timeout=3)
            # Nothing else waits with that pull.
            with side.containerd.container(staged):
                assert side.pull(unrelated)
            assert not side.node or not pulled.done(), f"the pull has not waited for its layer: {pulled.exception()}"
        pulled.result()
    return side.read(promoted)


@as_on_overlayfs
def test_private_on_host(side):
    with settings(side.node, "credentials", fromPulls="off"):
        return after_unseen_pull(side, lambda _, promoted: side.pull(promoted, LOGIN["password"]))


@as_on_overlayfs
def test_readable_on_host(side):
    """A copy that the node can read is pulled and starts while its last layer is held back."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "production")
    with settings(side.node, "credentials", fromPulls="off"), contextlib.ExitStack() as cleanup:
        with side.first(staged):
            assert side.pull(promoted)
            del side.registry.content[staged.repository]
            container = cleanup.enter_context(side.containerd.container(promoted))
        return side.containerd.execute(container, "/busybox", "sha256sum", "/data")


@as_on_overlayfs
def test_overtaken_after_restart(side):
    """The agent is back and has seen another tenant's pull, but this one got containerd's hosts without the mirror."""
    def pull(staged, promoted):
        assert side.pull(staged)
        hosts = side.containerd.directory / "hosts" / side.registry.host / "hosts.toml"
        usual = hosts.read_text()
        hosts.write_text(side.fleet.hosts_file(side.registry) + "[host]\n")
        try:
            return side.pull(promoted, LOGIN["password"])
        finally:
            hosts.write_text(usual)

    return after_unseen_pull(side, pull)


@as_on_overlayfs
def test_unsynced_records(side):
    """Right after a pull, the node loses what the agent has not synced, as in a power cut."""
    image = side.push("cut", side.layers(), is_indexed=True)
    with side.first(image):
        if node := side.node:
            with node.agent_stopped():
                (node.state / "agent/catalogue.sqlite").unlink()
                for path in node.state.glob("agent/catalogue.sqlite-*"):
                    path.unlink()
                (node.state / f"agent/content/{image.manifest.removeprefix('sha256:')}.manifest").write_bytes(b"")
    return side.read(image)


@as_on_overlayfs
def test_missing_layer(side):
    """The pull's error has the registry's reason, and not one of the mirror."""
    image = side.push("damaged", side.layers())
    del side.registry.content[image.repository][image.layers[-1].digest]
    try:
        side.containerd.cri("Image", "PullImage", image={"image": image.reference})
    except rig.Failed as error:
        return re.findall("not found|Bad Gateway", str(error))
    raise AssertionError("the pull succeeds")


@as_on_overlayfs
def test_after_outage(side):
    """The second pull comes right after so many failures that the mirror skips the registry."""
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "production")
    with side.first(staged):
        side.registry.faults[promoted.repository] = "failing"
        assert not any(side.pull(promoted) for _ in range(10))
        side.registry.faults.clear()
        assert side.pull(promoted)
        del side.registry.content[staged.repository]
    return side.read(promoted)


def after_tenant(side, fault, compress):
    """A tenant is the first to pull the layers, and then its repository fails."""
    layers = side.layers()
    tenant = side.push("private/tenant", layers, is_indexed=True)
    honest = side.push("private/honest", [compress(layer) for layer in layers])
    with side.first(tenant, LOGIN["password"]):
        assert side.pull(honest, LOGIN["password"])
        if fault == "deleted":
            del side.registry.content[tenant.repository]
        elif fault == "revoked":
            side.registry.passwords[tenant.repository] = "revoked"
        else:
            side.registry.faults[tenant.repository] = fault
    try:
        return side.read(honest)
    finally:
        side.registry.faults.clear()


def other_gzip(layer):
    return Layer(gzip.compress(gzip.decompress(layer.blob), 6, mtime=1), layer.diff_id)


@as_on_overlayfs
def test_deleted(side):
    return after_tenant(side, "deleted", Layer.as_zstd)


@as_on_overlayfs
def test_revoked(side):
    return after_tenant(side, "revoked", other_gzip)


@as_on_overlayfs
def test_wrong_bytes(side):
    return [after_tenant(side, "wrong", compress) for compress in (lambda layer: layer, Layer.as_zstd)]


@as_on_overlayfs
def test_hanging(side):
    return after_tenant(side, "hang", other_gzip)


def is_recorded_as_public(node, image):
    agent = node.state / "agent"
    records = [json.loads(line) for path in agent.glob("visibility.*") for line in path.read_text().splitlines() if line]
    name = f"{image.reference.rsplit(':', 1)[0]}@{image.manifest}"
    verdict = max((found[name] for found in records if name in found), key=lambda record: record["notedAt"])["verdict"]
    is_kept = any(name.encode() in path.read_bytes() for path in agent.glob("manifests/*"))
    is_shared = b" public " in (agent / "mirror/images" / image.manifest.removeprefix("sha256:")).read_bytes().split(b"\n")[0]
    return [verdict == "anonymous", is_kept, is_shared]


@as_on_overlayfs
def test_other_mirror(side):
    """Another mirror serves the manifests of private images to anyone."""
    private, unpulled, public = (side.push(name, side.layers(), side.mirrored, True) for name in ("private/a", "private/b", "open"))
    # A second tag in the repository for which the node will have credentials.
    content, other = (side.mirrored.content[image.repository] for image in (private, unpulled))
    content |= other | {"1": content["1"], "2": other["1"]}
    unpulled = dataclasses.replace(unpulled, reference=private.reference[:-1] + "2", repository=private.repository)
    side.share(dataclasses.replace(private, layers=[*private.layers, *unpulled.layers]))
    side.share(public)
    with side.first(private, LOGIN["password"], side.mirrored):
        for number in range(5):
            side.pull(private, f"wrong {number}")
        pulls = [bool(side.pull(image)) for image in (unpulled, public)]
    if side.node:
        assert is_recorded_as_public(side.node, private) == [False] * 3
        assert is_recorded_as_public(side.node, public) == [True] * 3
    return pulls, side.read(private)


@contextlib.contextmanager
def settings(node, section, **values):
    def apply(new):
        node.settings[section] = new
        node.fleet.restart(node)

    if not node:
        yield
        return
    old = node.settings[section]
    apply(old | values)
    try:
        yield
    finally:
        apply(old)


@as_on_overlayfs
def test_credentials_not_kept(side):
    """The agent gets the manifest, the config and the index, but could not read a layer."""
    image = side.push("private/app", side.layers(), side.mirrored, is_indexed=True)
    side.share(image)
    with settings(side.node, "credentials", fromPulls="off"):
        assert side.pull(image, LOGIN["password"])
        return side.read(image)


@as_on_overlayfs
def test_anonymous_limit(side):
    """A healthy registry limits only anonymous clients, and the tag has moved."""
    name = f"limited{side.suffix}"
    with settings(side.node, "cluster", tagFallback="24h"):
        old = side.registry.push(f"{name}:1", side.layers()[:1])
        assert side.pull(old) == old.config
        new = side.registry.push(f"{name}:1", side.layers()[:1])
        side.registry.faults[name] = "limited"
        if side.node:
            assert side.pull(new) == old.config, "a pod without credentials meets the outage"
        return side.pull(new, LOGIN["password"]) == new.config


@as_on_overlayfs
def test_errors(side):
    """The mirror does not hide why a pull fails."""
    def error(image, password):
        try:
            side.containerd.cri("Image", "PullImage", image={"image": image}, auth=LOGIN | {"password": password})
        except rig.Failed as failure:
            return [word in str(failure) for word in ("not found", "401", "401 Unauthorized")]
        return None

    image = side.push("private/app", side.layers()[:1])
    return [error(image.reference + "0", LOGIN["password"]), error(image.reference, "wrong")]


def test_private_without_source(sides):
    """The first repository is deleted while the pull waits. The pull fails instead of leaving an unreadable image."""
    _, side = sides
    staged = side.push("staging", side.layers(), is_indexed=True)
    promoted = side.copy(staged, "private/production")
    with settings(side.node, "credentials", fromPulls="off"), ThreadPoolExecutor(1) as pool:
        with side.first(staged):
            pulled = pool.submit(side.pull, promoted, LOGIN["password"])
            wait([pulled], timeout=2)
            del side.registry.content[staged.repository]
        assert not pulled.result(cri.TIMEOUT)
