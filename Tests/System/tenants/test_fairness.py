"""A stalled download delays only those who need its bytes: docs/internals/scheduler.md#fairness."""

import contextlib
import hashlib
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import harness
import pytest
import rig
from fleet.scene import MEBIBYTE, SAMPLE, Scene
from rig.container_host import index
from rig.cri import TIMEOUT
from rig.fleet import Fleet
from rig.memory_registry import Handler, Layer, MemoryRegistry

# Less than the 30 s for which a pull waits for a download slot.
PATIENCE = 25
POOL = ThreadPoolExecutor(16)


class Registry(MemoryRegistry):
    def __init__(self):
        super().__init__(SlowHandler)
        self.slow, self.begun, self.released = set(), set(), threading.Event()

    @contextlib.contextmanager
    def trickling(self, *layers):
        """Yields a function that waits until all these layers are being downloaded. They arrive only after the end."""
        self.slow, self.begun, self.released = {layer.digest for layer in layers}, set(), threading.Event()
        try:
            yield lambda: rig.until(PATIENCE, "the slow downloads run", lambda: self.begun == self.slow)
        finally:
            self.released.set()


class SlowHandler(Handler):
    def do_GET(self):
        return self.respond(503, {}) if self.target()[0] == "failing" else super().do_GET()

    do_HEAD = do_GET

    def send_piece(self, piece):
        name = self.target()[2]
        while name in self.server.slow and len(piece) > SAMPLE and not self.server.released.wait(0.25):
            self.server.begun.add(name)
            super().send_piece(piece[:4096])
            piece = piece[4096:]
        super().send_piece(piece)


@pytest.fixture(scope="module")
def scene(pytestconfig):
    with (harness.container_disk(pytestconfig, 4) as disk, Registry() as registry, Registry() as other,
          Fleet(disk / "fleet", [registry, other]) as fleet):
        fleet.add()
        yield Scene(fleet)


@pytest.fixture
def node(request, scene):
    with harness.on_failure(request, scene.nodes[0].keep_logs):
        yield scene.nodes[0]


def begin_mount(node, image):
    directory = node.directory / f"mount-{image.tag}"
    directory.mkdir()
    return POOL.submit(node.text, "mount", image.reference, directory)


def unpacked_base(scene, node):
    """A layer that containerd has unpacked, and that the mirror has not seen."""
    base = scene.layer(3 * MEBIBYTE)
    with node.agent_stopped():
        node.containerd.pull(scene.image("unpacked/base", base))
    return base


@contextlib.contextmanager
def incomplete_image(scene, node):
    """Its upper layer is lazy, and stays incomplete until the end. Its base has no index, so whoever needs that downloads it."""
    files = {"data": scene.random.randbytes(MEBIBYTE)}
    base, top = unpacked_base(scene, node), Layer.of_files(files)
    scene.files[top.diff_id] = files
    alone, image = index(scene.image("app", top)), scene.image("app", base, top)
    with scene.registry.holding(top):
        node.containerd.pull(alone)
        node.containerd.pull(image)
        node.containerd.remove(alone)
        node.containerd.collect_garbage()
        rig.until(PATIENCE, "the first image is removed", lambda: alone.manifest not in node.images())
        assert not node.is_complete(image)
        yield image


def test_small_image_beside_slow_downloads(scene, node):
    slow = [scene.image(f"slow{number}", *(scene.layer(MEBIBYTE) for _ in range(3))) for number in range(4)]
    small = scene.image("small", scene.layer())
    with scene.registry.trickling(*(layer for image in slow for layer in image.layers)) as await_downloads:
        mounts = [begin_mount(node, image) for image in slow]
        await_downloads()
        POOL.submit(node.containerd.pull, small).result(PATIENCE)
        assert small.manifest in node.images() and not any(mount.done() for mount in mounts)
    for mount in mounts:
        mount.result(TIMEOUT)


@pytest.mark.parametrize("repositories", [[f"crowd{number}" for number in range(15)], ["late"] * 8], ids=["of others", "of its own"])
def test_pull_beside_a_full_pool(scene, node, repositories):
    slow = [scene.image(repository, scene.layer(MEBIBYTE)) for repository in repositories]
    small = scene.image("late", scene.layer())
    with scene.registry.trickling(*(image.layers[0] for image in slow)) as await_downloads:
        mounts = [begin_mount(node, image) for image in slow]
        await_downloads()
        POOL.submit(node.containerd.pull, small).result(PATIENCE)
        assert not any(mount.done() for mount in mounts)
    for mount in mounts:
        mount.result(TIMEOUT)


def fill_image_table(node, count):
    """Adds native images without their blobs. chunkgate counts them and does not list them, so they cannot be evicted."""
    for number in range(count):
        manifest = json.dumps([f"sha256:{number:064x}"] * 4).encode()
        directory = node.state / "gate/images" / hashlib.sha256(manifest).hexdigest()
        directory.mkdir()
        (directory / "manifest").write_bytes(manifest)
        (directory / "bootstrap.erofs").write_bytes(b"0")
    node.replace_worker()
    node.await_agent()


def test_pull_beside_a_full_table(scene):
    node = scene.fleet.add()
    try:
        unused, lazy, late = (scene.image("app", scene.layer(MEBIBYTE)) for _ in range(3))
        node.text("prefetch", unused.reference)
        fill_image_table(node, 4095)
        assert scene.run(node, index(lazy)) == ["lazy"]
        assert list(node.images()) == [lazy.manifest]

        with pytest.raises(rig.Failed, match="too many images on this node"):
            begin_mount(node, late).result(TIMEOUT)
        assert scene.registry.sent[late.layers[0].digest] <= SAMPLE
        node.containerd.pull(late)
        with node.containerd.container(late) as container:
            scene.check_files(container.root, late)
        assert list(node.images()) == [lazy.manifest]
    finally:
        scene.fleet.remove(node)


def test_pull_beside_a_mount_of_its_image(scene, node):
    base = unpacked_base(scene, node)
    image = scene.image("app", base, scene.layer())
    with scene.registry.trickling(base) as await_download:
        mount = begin_mount(node, image)
        await_download()
        POOL.submit(node.containerd.pull, image).result(PATIENCE)
        assert image.manifest in node.images() and not mount.done()
    mount.result(TIMEOUT)
    with node.containerd.container(image) as container:
        scene.check_files(container.root, image)


def test_reader_beside_a_pin_and_a_reload(scene, node):
    with contextlib.ExitStack() as stack:
        with incomplete_image(scene, node) as image:
            container = stack.enter_context(node.containerd.container(image))
            await_download = stack.enter_context(scene.registry.trickling(image.layers[0]))
            pin = POOL.submit(node.text, "pin", image.manifest)
            await_download()
            node.replace_worker(upgrade=True)
        POOL.submit(scene.check_files, container.root, image).result(PATIENCE)
        assert not pin.done()
    pin.result(TIMEOUT)


def test_standby_agent_beside_an_unpacked_base(scene, node):
    with incomplete_image(scene, node) as image:
        node.kill("chunkd")
    scene.registry.sent.clear()
    command = ["env", "STANDBY_UID=1", "CHUNKD_HYDRATE_ENABLED=false", *node.command("chunkd", "--config", node.config)]
    node.processes["chunkd"] = rig.Process(command, node.directory / "standby.log")
    try:
        node.await_agent()
        node.await_complete(image)
        assert scene.registry.sent[image.layers[0].digest] <= SAMPLE
    finally:
        scene.fleet.restart(node)


@pytest.mark.parametrize("is_down", [True, False])
def test_failed_tag_names_the_fallback(scene, node, is_down):
    image = scene.image("public" if is_down else "failing", scene.layer())
    outage = scene.registry.down() if is_down else contextlib.nullcontext()
    with outage, pytest.raises(rig.Failed, match=r"(502|503) .*cluster\.tagFallback"):
        node.containerd.pull(image)
