"""A slow pull delays only its own pod, through the CRI of a real containerd."""

import contextlib
import itertools
import json
import random
import re
import signal
import time
from concurrent.futures import ThreadPoolExecutor, wait

import harness
import pytest
import rig
from rig import cri
from rig.container_host import Host, index
from rig.memory_registry import Layer, busybox
from rig.slow_registry import SlowRegistry

# At 8 KiB per second, a piece of this takes several times as long as any wait here.
LARGE = 4 << 20
TIMEOUT = 90
POOL = ThreadPoolExecutor(16)


class Side:
    """One containerd, with or without chunkd, and images that only it pulls."""

    numbers = itertools.count(1)

    def __init__(self, registry, containerd, host=None):
        self.registry, self.containerd, self.host = registry, containerd, host
        self.random, self.files = random.Random(f"{rig.SEED} {containerd.snapshotter}"), {}

    def layer(self, name, size=1000, **more):
        files = {name: self.random.randbytes(size), **more}
        layer = Layer.of_files(files)
        self.files[layer] = files
        return layer

    def base(self):
        return self.layer("base", busybox=busybox())

    def image(self, *layers):
        return self.registry.push(f"app-{next(self.numbers)}:1", layers)

    def begin_pull(self, image):
        return POOL.submit(self.containerd.pull, image)

    def start(self, image):
        """Starts a container, and reads all its files."""
        with self.containerd.container(image) as container:
            for name, content in {name: data for layer in image.layers for name, data in self.files[layer].items()}.items():
                assert (container.root / name).read_bytes() == content, f"{name} has wrong bytes"

    def ctr(self, *arguments):
        return rig.run("ctr", "-a", self.containerd.directory / "sock", "-n", "k8s.io", *arguments)

    def snapshots(self):
        return self.ctr("snapshots", "--snapshotter", self.containerd.snapshotter, "ls")

    def await_wait(self, has_begun, image, position):
        """Returns when the pull waits for this layer, and no longer holds containerd's lock."""
        rig.until(TIMEOUT, "the download begins", has_begun)
        if self.host:
            # containerd adds the snapshot to the pull's lease when it records it.
            database = self.containerd.directory / "root/io.containerd.metadata.v1.bolt/meta.db"
            label = f"containerd.io/snapshot.ref{image.chains[position]}".encode()
            rig.until(TIMEOUT, "the layer is pending", lambda: label in database.read_bytes())

    def restart(self, kill=signal.SIGTERM):
        self.containerd.remove_pods()
        self.containerd.process.child.send_signal(kill)
        self.containerd.process.child.wait(TIMEOUT)
        if self.host and kill == signal.SIGKILL:
            self.host.kill("chunksnap")
            self.host.start("chunksnap")
        self.containerd.start()


@pytest.fixture(scope="module")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 2) as directory:
        yield directory


@pytest.fixture(scope="module")
def registry():
    with SlowRegistry() as found:
        yield found


@pytest.fixture(scope="module")
def shared(disk, registry):
    with harness.Shared() as found:
        yield found


@pytest.fixture
def sides(request, shared, disk, registry):
    @contextlib.contextmanager
    def create():
        with cri.Containerd(disk / f"plain-{shared.count}", registry) as plain, Host(disk / f"node-{shared.count}", registry) as host:
            yield Side(registry, plain), Side(registry, host.containerd, host)

    with shared.use(request, create) as found:
        yield found


def as_on_overlayfs(steps):
    """Makes a test of a generator of steps and their results. It runs on overlayfs and on chunkd, and must yield the same."""
    def test(sides):
        reports = []
        for side in sides:
            reports.append(list(steps(side)))
            side.containerd.remove_all()
        assert reports[0] == reports[1], "\n".join(
            f"{step}: {theirs} on overlayfs, {ours} on chunkd" for (step, theirs), (_, ours) in zip(*reports, strict=True))
        print("; ".join(f"{step}: {result}" for step, result in reports[0]))

    return test


def outcome(future):
    if not wait([future], TIMEOUT).done:
        return "waits"
    error = future.exception()
    if error and not isinstance(error, rig.Failed):
        raise error
    if error:
        rig.say(f"    {error}")
    return "fails" if error else "succeeds"


def attempt(action, *arguments):
    return outcome(POOL.submit(action, *arguments))


@as_on_overlayfs
def test_other_work(side):
    """Removals make containerd collect garbage, which needs the lock of `Prepare`."""
    base, data = side.base(), side.layer("data", LARGE)
    present, old = side.image(side.base()), side.image(side.base())
    large, sibling = side.image(base, data), side.image(base, side.layer("app"))
    for image in (present, old):
        side.containerd.pull(image)
    with side.registry.trickling(data) as has_begun:
        pull = side.begin_pull(large)
        side.await_wait(has_begun, large, 1)
        yield "a removal", attempt(side.containerd.remove, old)
        yield "a start", attempt(side.start, present)
        yield "a pull with the same base", attempt(side.containerd.pull, sibling)
        yield "its start", attempt(side.start, sibling)
        yield "the layer is listed", bool(re.search(f"^{large.chains[1]} ", POOL.submit(side.snapshots).result(TIMEOUT), re.MULTILINE))
        yield "a snapshot on the layer", attempt(lambda: side.containerd.snapshot(large.chains[1]).__enter__())
        yield "the pull has ended", pull.done()
    yield "the pull", outcome(pull)
    yield "its start", attempt(side.start, large)
    if side.host:
        assert side.registry.sent[data.digest] < 1.1 * len(data.blob), "the layer was downloaded twice"
        assert side.host.is_complete(large)


@as_on_overlayfs
def test_agent_fails(side):
    """The pull that was waiting succeeds, without a retry."""
    data = side.layer("data", LARGE)
    image = side.image(side.base(), data)
    with contextlib.ExitStack() as outage:
        with side.registry.trickling(data) as has_begun:
            pull = side.begin_pull(image)
            side.await_wait(has_begun, image, 1)
            if side.host:
                outage.enter_context(side.host.agent_stopped())
        yield "the pull", outcome(pull)
        yield "its start", attempt(side.start, image)


@as_on_overlayfs
def test_interrupted_pulls(side):
    """A killed containerd keeps its record of a pending layer for as long as the pull's lease lasts."""
    for is_killed in (False, True):
        data = side.layer("data", LARGE, busybox=busybox())
        first, second = side.image(data), side.image(data)
        with side.registry.trickling(data) as has_begun:
            request = cri.messages()["PullImageRequest"](image={"image": first.reference}).SerializeToString()
            call = side.containerd.channel.unary_unary("/runtime.v1.ImageService/PullImage").future(request)
            side.await_wait(has_begun, first, 0)
            if is_killed:
                side.restart(signal.SIGKILL)
            call.cancel()
        yield "the next pull of the layer", attempt(side.containerd.pull, second)
        yield "its start", attempt(side.start, second)
    for lease in side.ctr("leases", "ls", "-q").split():
        side.ctr("leases", "rm", "--sync", lease)


def test_status_of_an_unfinished_pull(sides):
    side = sides[1]
    image = side.image(side.base(), side.layer("data", LARGE))

    def listed():
        return [found for found in side.host.control("images")["images"] if image.reference in found["references"]]

    with side.registry.trickling(image.layers[1]):
        pull = side.begin_pull(image)
        rig.until(TIMEOUT, "the lower layer is listed", listed)
        assert listed()[0]["lowerLayersOnly"] and side.host.control("explain", image.reference)["lowerLayersOnly"]
    pull.result(TIMEOUT)
    assert "lowerLayersOnly" not in listed()[0] | side.host.control("explain", image.reference)


def begin_slow_pull(side, image):
    """Returns the call once containerd has the lower layer. The caller slows the upper one."""
    call = side.containerd.begin("Image", "PullImage", image={"image": image.reference})
    side.await_wait(lambda: image.manifest in side.host.images(), image, 1)
    return call


def await_cancellation(side, image):
    rig.until(TIMEOUT, "chunkd has ended the pull", lambda: any(
        "pull canceled" in line and image.manifest in line for line in side.host.log("chunkd").splitlines()))


def test_canceled_pull_pauses(sides):
    """Only the pieces that were already requested arrive, and a retry continues the download."""
    side = sides[1]
    data = side.layer("data", 7 * LARGE)
    image = side.image(side.base(), data)
    side.host.new_problems()
    with side.registry.trickling(data):
        assert begin_slow_pull(side, image).cancel()
        await_cancellation(side, image)
    time.sleep(1.5)
    assert side.registry.sent[data.digest] < 5 * LARGE
    assert side.host.new_problems() == []
    side.containerd.pull(image)
    side.start(image)
    assert side.registry.sent[data.digest] < 1.1 * len(data.blob), "the retry began again"
    side.containerd.remove_all()


def test_canceled_pull_is_never_complete(sides):
    side = sides[1]
    image = side.image(side.base(), side.layer("data", LARGE))
    with side.registry.trickling(image.layers[1]):
        call = begin_slow_pull(side, image)
        with side.containerd.snapshot(image.chains[0]):
            assert call.cancel()
            await_cancellation(side, image)
            with side.host.agent_stopped():
                pass
            assert side.host.images()[image.manifest]["lowerLayersOnly"]
            assert side.host.control("explain", image.reference)["lowerLayersOnly"]
    side.containerd.pull(image)
    assert "lowerLayersOnly" not in side.host.images()[image.manifest]
    side.containerd.remove_all()


def test_lazy_pull_that_containerd_never_finishes(sides):
    """chunksnap's request is answered just as the pull is canceled. A retry then needs no request."""
    side = sides[1]
    data = side.layer("data", LARGE)
    image = index(side.image(side.base(), data))
    side.registry.sent.clear()
    request = json.dumps({"manifestDigest": image.manifest, "reference": image.reference, "fromChain": image.chains[0]})
    assert "mounted" in rig.run("curl", "-sS", "--unix-socket", side.host.sockets / "control.sock", "-H", "Content-Type: application/json",
                                "-d", request, "http://chunkd/v1/container-pulls")
    # Twice the delay of a container's hydration.
    time.sleep(2)
    assert side.registry.sent[data.digest] < LARGE // 2 and side.host.images()[image.manifest]["lowerLayersOnly"]
    side.containerd.pull(image)
    assert "lowerLayersOnly" not in side.host.images()[image.manifest]
    side.host.await_complete(image)
    side.containerd.remove_all()


@as_on_overlayfs
def test_false_name(side):
    """A tenant's config claims the diff ID of another's layer, for a blob that is slow and has other content."""
    wanted, other = side.base(), side.layer("base", LARGE)
    false = Layer(other.blob, wanted.diff_id)
    for position in (0, 1):
        liar, victim = side.image(*[side.layer("app")][:position], false), side.image(wanted)
        with side.registry.trickling(false) as has_begun:
            lie = side.begin_pull(liar)
            side.await_wait(has_begun, liar, position)
            pull = side.begin_pull(victim)
            # With the same chain ID, containerd itself lets one pull wait for the other.
            if position == 1:
                yield "the victim's pull, meanwhile", outcome(pull)
        yield "the false pull", outcome(lie)
        yield "the victim's pull", outcome(pull)
        yield "its start", attempt(side.start, victim)
        side.containerd.remove_all()


@as_on_overlayfs
def test_silent_index(side):
    image = side.image(side.base())
    own = set(side.registry.content[image.repository])
    parts = [Layer(content, "") for name, content in side.registry.content[index(image).repository].items()
             if name not in own and b'"schemaVersion"' not in content]
    with side.registry.holding(*parts):
        yield "the pull", attempt(side.containerd.pull, image)
    yield "its start", attempt(side.start, image)
    assert not side.host or any(part.digest in side.registry.requested for part in parts), "the index was not requested"


@as_on_overlayfs
def test_silent_registry(side):
    usual = side.containerd.config.read_text()
    short, count = re.subn(r"(image_pull_progress_timeout = ).*", r'\1"2s"', usual)
    assert count > 0
    side.containerd.config.write_text(short)
    side.restart()
    try:
        image = side.image(side.base(), side.layer("data"))
        with side.registry.holding(image.layers[1]):
            yield "the pull", attempt(side.containerd.pull, image)
    finally:
        side.containerd.config.write_text(usual)
        side.restart()
    yield "its retry", attempt(side.containerd.pull, image)
    yield "its start", attempt(side.start, image)


@as_on_overlayfs
def test_lost_layer(side):
    """Only chunkd can lose a layer and download it again. The container that needs it waits alone."""
    data = side.layer("data", LARGE)
    present, old, lost = side.image(side.base()), side.image(side.base()), side.image(side.base(), data)
    for image in (present, old, lost):
        side.containerd.pull(image)
    if side.host:
        side.host.await_complete(lost)
        side.host.power_off()
        (path,) = (path for path in side.host.state.glob("gate/blobs/*/data") if side.files[data]["data"][:100] in path.read_bytes())
        path.unlink()
        (path.parents[2] / "layers" / data.diff_id.removeprefix("sha256:")).rename(side.host.directory / "lost-layer")
        side.host.power_on()
    side.containerd.pod()
    with side.registry.trickling(data) as has_begun:
        start = POOL.submit(side.start, lost)
        rig.until(TIMEOUT, "the download begins", lambda: has_begun() or not side.host)
        yield "a removal", attempt(side.containerd.remove, old)
        yield "another start", attempt(side.start, present)
    yield "the start", outcome(start)


def test_index_during_download(sides):
    """An image with an index shares a layer that is being downloaded, which the registry sends once."""
    _, side = sides
    data = side.layer("data", LARGE)
    first, second = side.image(side.base(), data), index(side.image(side.base(), data))
    side.registry.sent.clear()
    with side.registry.trickling(data) as has_begun:
        pulls = [side.begin_pull(first)]
        side.await_wait(has_begun, first, 1)
        pulls.append(side.begin_pull(second))
        rig.until(TIMEOUT, "the second pull has read its index", lambda: any(
            "pull planned" in line and second.manifest in line for line in side.host.log("chunkd").splitlines()))
    for pull, image in zip(pulls, (first, second), strict=True):
        pull.result(TIMEOUT)
        side.start(image)
    copies = side.registry.sent[data.digest] / len(data.blob)
    assert copies < 1.1, f"the layer was sent {copies:.2f} times"
    side.containerd.remove_all()


def test_pull_beside_prefetches(sides):
    """Prefetches want more slots than the node has. chunkd still serves a pod's image before any of them ends."""
    _, side = sides
    images = [side.image(*(side.layer(name, LARGE // 4) for name in "abc")) for _ in range(6)]
    small = side.image(side.base())
    with contextlib.ExitStack() as slow:
        begun = [slow.enter_context(side.registry.trickling(layer)) for image in images for layer in image.layers]
        prefetches = [POOL.submit(side.host.text, "prefetch", image.reference) for image in images]
        rig.until(TIMEOUT, "the prefetches run", lambda: sum(has_begun() for has_begun in begun) >= 8
                  and all(image.config in side.registry.requested for image in images))
        side.begin_pull(small).result(TIMEOUT)
        assert not any(prefetch.done() for prefetch in prefetches), "a prefetch ended before the pull"
        assert small.manifest in side.host.images(), "the pull got no slot, and was left to containerd"
    for prefetch in prefetches:
        prefetch.result(TIMEOUT)
    side.start(small)
    side.containerd.remove_all()
