"""An image that was pulled keeps its disk space, and the pull that does not fit is the one that fails."""

import contextlib
import json
import os
import random

import pytest
import rig
from rig.container_host import Host
from rig.containers import Disk
from rig.cri import TIMEOUT
from rig.memory_registry import Layer

from .scene import MEBIBYTE

SIZE = 12 * MEBIBYTE
REFUSAL = "no space left on this node's disk"


class TinyDisk(Disk):
    SIZE = 96 * MEBIBYTE
    OPTIONS = ("-T", "default", "-m", "0")


@pytest.fixture
def node(scene, seed):
    scene.random = random.Random(seed)
    with TinyDisk(str(scene.disk / "tiny")), Host(scene.disk / "tiny/node", scene.registry) as found:
        yield found


def leave_room(node, size):
    """Leaves so many bytes for images, which get all but an eighth of a small disk."""
    disk = os.statvfs(node.state)
    rig.run("fallocate", "-l", (disk.f_bavail - disk.f_blocks // 8) * disk.f_frsize - size, node.directory / "ballast")


@contextlib.contextmanager
def full_disk(node):
    filler, step = node.directory / "filler", 16 * MEBIBYTE
    with filler.open("wb") as file:
        while step >= 4096:
            try:
                os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
            except OSError:
                step //= 2
    try:
        yield
    finally:
        filler.unlink()


def lazy_image(scene, *lower):
    return scene.image(*lower, scene.layer("data", SIZE), is_indexed=True)


def native_image(scene, node, name, size):
    """Its zeros compress, and are no holes."""
    source = scene.image(Layer.of_files({"data": (b"x" + bytes(MEBIBYTE // 4 - 1)) * (4 * size // MEBIBYTE)}))
    reference = f"{scene.registry.host}/{name}:{source.tag}"
    node.control("image", "build", source.reference, reference, "--plain-http")
    return reference


def test_running_pod_keeps_its_space(scene, node):
    base = scene.base()
    first, second = lazy_image(scene, base), lazy_image(scene, base)
    indexed = {image.manifest: scene.sent(image.layers[-1]) for image in (first, second)}
    leave_room(node, SIZE * 7 // 4)
    node.text("limits", "--prefetch", "64KiB/s")
    node.containerd.pull(first)
    with node.containerd.container(first) as container:
        # The second attempt finds what the first has left.
        for _ in range(2):
            with pytest.raises(rig.Failed, match=REFUSAL):
                node.containerd.pull(second)
        assert scene.sent(second.layers[-1]) == indexed[second.manifest]
        with full_disk(node):
            assert scene.sent(first.layers[-1]) - indexed[first.manifest] < SIZE * 3 / 4
            scene.check_files(container.root, first.layers)
    node.containerd.remove(first)
    node.containerd.collect_garbage()
    node.containerd.pull(second)
    scene.check_start(node, second)


def test_pull_evicts(scene, node):
    unused, wanted = lazy_image(scene), lazy_image(scene)
    node.control("prefetch", unused.reference)
    leave_room(node, SIZE // 2)
    node.containerd.pull(wanted)
    assert unused.manifest not in node.images()


def test_mount_that_does_not_fit(scene, node):
    """It is read on demand, and hydrated once it fits. Until then, containerd does not get the image."""
    image, target = lazy_image(scene), node.directory / "mounted"
    target.mkdir()
    leave_room(node, SIZE // 2)
    node.control("mount", image.reference, target)
    with (target / "data").open("rb") as file:
        assert file.read(100) == scene.files[image.layers[0]]["data"][:100]
    rig.until(TIMEOUT, "it is reported", lambda: "the disk has no room for its remaining" in node.log("chunkd"))
    with pytest.raises(rig.Failed, match=REFUSAL):
        node.containerd.pull(image)
    assert not node.is_complete(image)
    (node.directory / "ballast").unlink()
    node.containerd.pull(image)
    node.await_complete(image)


def test_native_images(scene, node):
    """A data set that is larger than the disk can only be meant to be read in part."""
    small, huge = native_image(scene, node, "small", SIZE), native_image(scene, node, "huge", TinyDisk.SIZE)
    leave_room(node, SIZE // 2)
    with pytest.raises(rig.Failed, match=REFUSAL):
        node.containerd.cri("Image", "PullImage", image={"image": small})
    node.containerd.cri("Image", "PullImage", image={"image": huge})


def test_hydration_is_turned_on(scene, node):
    """The agent then finds an incomplete image without a reservation, as it does after an upgrade."""
    def restart(hydrates):
        with node.agent_stopped():
            node.config.write_text(json.dumps(node.settings | {"hydrate": {"enabled": hydrates}}))

    def free():
        disk = os.statvfs(node.state)
        return disk.f_bavail * disk.f_frsize

    image = lazy_image(scene)
    restart(hydrates=False)
    before = free()
    node.containerd.pull(image)
    assert before - free() < SIZE / 2
    with scene.registry.holding(*image.layers):
        restart(hydrates=True)
        rig.until(TIMEOUT, "the space is reserved", lambda: before - free() >= SIZE)
        assert not node.is_complete(image)
