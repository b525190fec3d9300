"""A slow source delays a lazy pull, so that the container's reads wait only briefly."""

import contextlib
import functools
import itertools
import random
import time

import harness
import pytest
import rig
from rig.container_host import Host, index
from rig.memory_registry import Layer, MemoryRegistry, busybox

MEBIBYTE = 1 << 20
SLOW = MEBIBYTE / 2
# A start is assumed to read a quarter of an image, and may wait for five seconds.
MOST_MISSING = 4 * 5 * SLOW
TIMEOUT = 120


class Scene:
    numbers = itertools.count(1)

    def __init__(self, host, seed):
        self.host, self.registry, self.containerd, self.random = host, host.registry, host.containerd, random.Random(seed)
        self.files = {}

    def layer(self, mebibytes, **more):
        files = {f"data-{next(self.numbers)}": self.random.randbytes(int(mebibytes * MEBIBYTE)), **more}
        layer = Layer.of_files(files)
        self.files[layer] = files
        return layer

    def image(self, *layers):
        return index(self.registry.push(f"app-{next(self.numbers)}:1", layers))

    def begin_pull(self, image):
        return self.containerd.begin("Image", "PullImage", image={"image": image.reference})

    def explained(self, image):
        return self.host.control("explain", image.reference)

    def await_delay(self, image):
        def is_delayed():
            pulls = self.host.request("/v1/stat").get("recentPulls", [])
            return any(pull["manifestDigest"] == image.manifest and pull.get("isUnfinished") for pull in pulls)
        rig.until(TIMEOUT, "the pull waits", is_delayed)

    def missing(self, image):
        return sum(blob["rawBytes"] - blob["residentBytes"] for blob in self.host.images()[image.manifest]["blobs"])

    def read(self, container, layer):
        for name, content in self.files[layer].items():
            assert (container.root / name).read_bytes() == content, f"{name} has wrong bytes"

    @contextlib.contextmanager
    def without_background(self):
        """Only pulls and readers download."""
        self.host.text("limits", "--prefetch", "1KiB/s")
        try:
            yield
        finally:
            self.host.text("limits", "--prefetch", "none")


@pytest.fixture(scope="module")
def create(pytestconfig):
    with harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry() as registry, harness.Shared() as shared:
        yield functools.partial(shared.use, create=lambda: Host(disk / f"node-{shared.count}", registry))


@pytest.fixture
def scene(request, create, seed):
    with create(request) as host:
        yield Scene(host, seed)
        host.registry.rate = 0
        host.containerd.remove_all()


def test_fast_source(scene):
    """The node has measured nothing yet, and the limit of prefetches says nothing about the source."""
    image = scene.image(scene.layer(24))
    with scene.without_background():
        scene.containerd.pull(image)
        assert scene.missing(image) > 12 * MEBIBYTE, scene.explained(image)


def test_slow_source(scene):
    shell, data = scene.layer(0, busybox=busybox()), scene.layer(16)
    image = scene.image(shell, data)
    scene.registry.rate = SLOW
    # Otherwise hydration might leave the reader nothing to wait for.
    with scene.without_background():
        scene.containerd.pull(image)
        missing = {blob["digest"]: blob["rawBytes"] - blob["residentBytes"] for blob in scene.host.images()[image.manifest]["blobs"]}
        # Once the source has proven slow, the start is assumed to read everything.
        assert 0 < missing[data.diff_id] <= MOST_MISSING / 3, missing
        scene.registry.rate = 4 * SLOW
        with scene.containerd.container(image) as container:
            scene.read(container, data)
    pull = scene.explained(image)["recentPull"]
    assert pull["seconds"] > pull["delaySeconds"] > 1 and pull["readWaitSource"] == "origin" and "isUnfinished" not in pull, pull
    text = scene.host.text("explain", image.reference)
    assert "because its source was slow" in text and "for the registry" in text and "ready" not in text, text
    assert "for the registry" in (text := scene.host.text("stat")), text


@pytest.mark.long
def test_beside_stalled_tenants(scene):
    """The hydration of their images has all the slots that the registry allows for background work."""
    layers = [[scene.layer(0.2) for _ in range(4)] for _ in range(3)]
    stalled, image = [scene.image(*each) for each in layers], scene.image(scene.layer(24))
    with scene.registry.holding(*itertools.chain(*layers)):
        for each in stalled:
            scene.containerd.pull(each)
        # Twice the delay of their hydration.
        time.sleep(2)
        scene.begin_pull(image).result(25)


def test_trace(scene):
    """The start reads little of a large image."""
    layer = scene.layer(24)
    image = scene.image(layer)
    scene.containerd.pull(image)
    (blob,) = scene.explained(image)["blobs"]
    scene.containerd.remove(image)
    traced = scene.registry.push(f"{image.repository}:2", [layer])
    index(traced, reuse=image)
    path = scene.host.directory / "app.trace"
    path.write_text(f"chunkd-trace 1.0\nimage {traced.manifest}\nblob {layer.diff_id} {blob['chunks']}\nruns 1\n0 3 2\n")
    rig.run(f"{rig.PROGRAMS}/chunkctl", "trace", "attach", traced.reference, path, "--plain-http")
    scene.registry.rate = SLOW
    scene.containerd.pull(traced)
    assert scene.missing(traced) > 1.5 * MOST_MISSING, scene.explained(traced)


@pytest.mark.long
def test_learned_trace_of_another_command(scene):
    """It reads little. This container may read everything, which must not outlast a default liveness probe."""
    layer = scene.layer(20)
    image = scene.image(layer)
    scene.containerd.pull(image)
    (blob,) = scene.explained(image)["blobs"]
    scene.containerd.remove(image)
    rig.until(TIMEOUT, "the image is removed", lambda: image.manifest not in scene.host.images())
    traced = scene.registry.push(f"{image.repository}:2", [layer])
    index(traced, reuse=image)
    path = scene.host.state / "agent/content" / f"{traced.manifest.removeprefix('sha256:')}.trace"
    trace = f"chunkd-trace 1.0\nimage {traced.manifest}\nblob {layer.diff_id} {blob['chunks']}\nruns 1\n0 3 2\n"
    scene.registry.rate = SLOW
    # The agent removes such a file until the pull has begun.
    with scene.registry.observing(lambda _: path.exists() or path.write_text(trace)):
        scene.containerd.pull(traced)
    # The trace still shortens the wait.
    assert MOST_MISSING / 3 < scene.missing(traced) <= 1.25 * MOST_MISSING, scene.explained(traced)
    assert "learned access trace replayed" in scene.host.log("chunkd")


@pytest.mark.long
def test_retry_waits_too(scene):
    """containerd then has all snapshots, and chunkgate the image. Another image on the same base does not wait for it."""
    base = scene.layer(0.1)
    image, sibling = scene.image(base, scene.layer(24)), scene.image(base, scene.layer(0.1))
    scene.registry.rate = SLOW
    first = scene.begin_pull(image)
    scene.await_delay(image)
    scene.containerd.pull(sibling)
    assert first.cancel()
    retry = scene.begin_pull(image)
    # A pull that does not wait ends within this time.
    time.sleep(2)
    assert not retry.done(), scene.explained(image)
    scene.registry.rate = 0
    retry.result(TIMEOUT)


def test_explain_after_containerd_has_taken_over(scene):
    image = scene.image(scene.layer(0.1))
    scene.containerd.pull(image)
    scene.containerd.remove(image)
    rig.until(TIMEOUT, "the image is removed", lambda: image.manifest not in scene.host.images())
    scene.registry.content["unpacked/app"] = scene.registry.content[image.repository]
    reference = f"{scene.registry.host}/unpacked/app:1"
    scene.containerd.cri("Image", "PullImage", image={"image": reference})
    text = scene.host.text("explain", reference)
    assert "by containerd" in text and "lazily" not in text, text


@pytest.mark.long
def test_shared_link(scene):
    """Each image alone would need no wait."""
    images = [scene.image(scene.layer(9)) for _ in range(2)]
    scene.registry.rate = SLOW
    for pull in [scene.begin_pull(image) for image in images]:
        pull.result(TIMEOUT)
    assert sum(map(scene.missing, images)) <= 1.5 * MOST_MISSING, [scene.explained(image) for image in images]


@pytest.mark.long
def test_agent_restarts(scene):
    image = scene.image(scene.layer(16))
    scene.registry.rate = SLOW
    pull = scene.begin_pull(image)
    scene.await_delay(image)
    with scene.host.agent_stopped():
        assert not pull.done()
    pull.result(TIMEOUT)
    assert scene.missing(image) <= MOST_MISSING, scene.explained(image)


@pytest.mark.long
def test_source_fails(scene):
    layer = scene.layer(24, busybox=busybox())
    image = scene.image(layer)
    scene.registry.rate = SLOW
    pull = scene.begin_pull(image)
    scene.await_delay(image)
    del scene.registry.content[image.repository][layer.digest]
    error = pull.exception(TIMEOUT)
    assert "neither its registry nor a peer delivers" in str(error), error
    scene.registry.content[image.repository][layer.digest], scene.registry.rate = layer.blob, 0
    scene.containerd.pull(image)
    with scene.containerd.container(image) as container:
        scene.read(container, layer)
