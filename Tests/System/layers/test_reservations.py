"""An image that was pulled or mounted keeps its disk space, and the request that does not fit is the one that fails."""

import contextlib
import errno
import json
import os
import random
import signal
import time
from pathlib import Path

import pytest
import rig
from rig import docker
from rig.container_host import Host
from rig.containers import Disk
from rig.cri import TIMEOUT
from rig.memory_registry import LOGIN, Layer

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


def free_bytes(node):
    disk = os.statvfs(node.state)
    return disk.f_bavail * disk.f_frsize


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


def mount(node, image, *options):
    target = node.directory / f"mounted-{len(list(node.directory.glob('mounted-*')))}"
    target.mkdir()
    node.control("mount", *options, image.reference, target)
    return target


def volume(node, image, **fields):
    """Asks as the CSI driver does, and returns the last line of the reply."""
    request = json.dumps({"reference": image.reference, **fields})
    reply = rig.run("curl", "-sS", "--unix-socket", node.sockets / "control.sock", "--json", request, "http://chunkd/v1/volumes")
    return json.loads(reply.splitlines()[-1])


def restart(node, hydrates):
    with node.agent_stopped():
        node.config.write_text(json.dumps(node.settings | {"hydrate": {"enabled": hydrates}}))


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
    image = lazy_image(scene)
    leave_room(node, SIZE // 2)
    before, mounts = free_bytes(node), node.mounts()
    with pytest.raises(rig.Failed, match="not enough space.*set download to on-demand"):
        mount(node, image)
    for fields in ({}, {"download": "complete"}):
        assert volume(node, image, **fields)["error"]["code"] == "noSpace"
    with pytest.raises(rig.Failed, match=REFUSAL):
        node.containerd.pull(image)
    assert node.mounts() == mounts and before - free_bytes(node) < SIZE / 4
    (node.directory / "ballast").unlink()
    scene.check_files(mount(node, image), image.layers)


def leave_above_min_free(node, size):
    disk = os.statvfs(node.state)
    rig.run("fallocate", "-l", (disk.f_bavail - disk.f_blocks * 15 // 100) * disk.f_frsize - size, node.directory / "ballast")


@pytest.mark.parametrize("kind", ["background", "complete", "without index", "native", "native complete"])
def test_volume_leaves_min_free(scene, node, kind):
    """It would fit as a container's image, which the kubelet can remove."""
    size = 6 * MEBIBYTE
    image = scene.image(scene.layer("data", size), is_indexed=kind != "without index")
    # Only the index of this one shows that it does not fit.
    reference = native_image(scene, node, "volume", size) if "native" in kind else image.reference
    sent = scene.sent(image.layers[0])
    leave_above_min_free(node, size - MEBIBYTE)
    error = volume(node, image, reference=reference, download="complete" if "complete" in kind else "background")["error"]
    assert error["code"] == "noSpace" and "quota.minFree" in error["message"]
    disk = os.statvfs(node.state)
    assert disk.f_bavail > 0.15 * disk.f_blocks and scene.sent(image.layers[0]) - sent < size
    assert node.control("stat")["saving"]["plainBytes"] == 0
    node.containerd.cri("Image", "PullImage", image={"image": reference})


def test_volume_counts_on_images_that_the_kubelet_removes(scene, node):
    """The kubelet removes them only once space is short, so a refusal would last."""
    other, wanted = lazy_image(scene), scene.image(scene.layer("data", 6 * MEBIBYTE), is_indexed=True)
    node.containerd.pull(other)
    node.await_complete(other)
    leave_above_min_free(node, 5 * MEBIBYTE)
    before = node.control("stat")["saving"]["plainBytes"]
    assert "result" in volume(node, wanted)
    assert node.control("stat")["saving"]["plainBytes"] - before >= 6 * MEBIBYTE


@pytest.mark.long
def test_volume_does_not_count_on_running_images(scene, node):
    running, wanted = lazy_image(scene, scene.base()), scene.image(scene.layer("data", 6 * MEBIBYTE), is_indexed=True)
    node.containerd.pull(running)
    node.await_complete(running)
    with node.containerd.container(running):
        # chunksnap reports the running containers to the agent within a second.
        time.sleep(5)
        leave_above_min_free(node, 5 * MEBIBYTE)
        assert volume(node, wanted)["error"]["code"] == "noSpace"


def test_refusal_by_a_new_worker(scene, node):
    """The refused mount leaves the image in chunkgate, where chunksnap finds it."""
    image = lazy_image(scene)
    leave_room(node, SIZE // 2)
    node.replace_worker()
    node.await_agent()
    with pytest.raises(rig.Failed, match="not enough space"):
        mount(node, image)
    with pytest.raises(rig.Failed, match=REFUSAL):
        node.containerd.pull(image)


@pytest.mark.parametrize("exception", ["attribute", "setting"])
def test_reading_on_demand_leaves_min_free(scene, node, exception):
    image = scene.image(scene.layer("data", 2 * SIZE), is_indexed=True)
    if exception == "setting":
        restart(node, hydrates=False)
    leave_room(node, 3 * SIZE // 2)
    target = mount(node, image, *(["--download", "on-demand"] if exception == "attribute" else []))
    with (target / "data").open("rb") as file:
        assert file.read(100) == scene.files[image.layers[0]]["data"][:100]
        with pytest.raises(OSError) as failure:
            file.read()
    assert failure.value.errno in (errno.EIO, errno.ENOSPC)
    disk = os.statvfs(node.state)
    assert disk.f_bavail > 0.15 * disk.f_blocks
    assert "may not take its file system below quota.minFree" in node.log("chunkgate")
    (node.directory / "ballast").unlink()
    node.containerd.retry(lambda: rig.run("md5sum", target / "data"))
    scene.check_files(target, image.layers)


@pytest.mark.long
@pytest.mark.parametrize("user", ["mount", "container"])
def test_reading_on_demand_lasts_until_another_user_comes(scene, node, user):
    image = lazy_image(scene)
    before = free_bytes(node)
    assert "result" in volume(node, image, download="on-demand")
    restart(node, hydrates=True)
    # The agent reserves for the images that it finds within two seconds.
    time.sleep(3)
    assert before - free_bytes(node) < SIZE / 2 and node.images()[image.manifest]["onDemand"]
    if user == "mount":
        mount(node, image)
    else:
        node.containerd.pull(image)
    assert before - free_bytes(node) >= SIZE
    node.await_complete(image)


def test_complete_download_first(scene, node):
    mounted, private = lazy_image(scene), lazy_image(scene)
    target = mount(node, mounted, "--download", "complete")
    scene.registry.content[f"private/{private.repository}"] = scene.registry.content[private.repository]
    reference = private.reference.replace(private.repository, f"private/{private.repository}")
    reply = volume(node, private, reference=reference, download="complete", credentials=LOGIN)["result"]
    assert reply["residentChunks"] == reply["chunks"]
    with node.agent_stopped():
        scene.check_files(target, mounted.layers)
        scene.check_files(Path(reply["mountPath"]), private.layers)
    assert volume(node, mounted, download="later")["error"]["code"] == "invalidRequest"


def test_native_images(scene, node):
    images = native_image(scene, node, "small", SIZE), native_image(scene, node, "huge", TinyDisk.SIZE)
    leave_room(node, SIZE // 2)
    # The second attempt finds the image in chunkgate.
    for reference in images * 2:
        with pytest.raises(rig.Failed, match=REFUSAL):
            node.containerd.cri("Image", "PullImage", image={"image": reference})


@pytest.mark.long
def test_docker(scene, node):
    first, second = lazy_image(scene), lazy_image(scene)
    with docker.on_chunkd(node) as daemon, scene.registry.holding(*first.layers, *second.layers):
        leave_room(node, SIZE * 7 // 4)
        before = free_bytes(node)
        daemon("pull", first.reference)
        assert before - free_bytes(node) >= SIZE
        with pytest.raises(rig.Failed, match=REFUSAL):
            daemon("pull", second.reference)


@pytest.mark.parametrize("kind", ["lazy", "native"])
def test_canceled_pull_frees_its_space(scene, node, kind):
    """The pull is canceled before containerd has a snapshot whose removal would end it."""
    if kind == "native":
        reference = native_image(scene, node, "canceled", SIZE)
    else:
        reference = scene.image(scene.layer("data", SIZE), scene.layer("app"), scene.base(), is_indexed=True).reference
    before, pid = free_bytes(node), node.containerd.process.pid
    # containerd requests the manifest and the config. Any other request is chunkd's, during the first `Prepare`.
    manifest = scene.registry.content[reference.split("/")[1].split(":")[0]][reference.rsplit(":", 1)[1]]
    config = json.loads(manifest)["config"]["digest"]

    def stop_containerd(path):
        if "/blobs/" in path and config not in path:
            os.kill(pid, signal.SIGSTOP)

    try:
        with scene.registry.observing(stop_containerd):
            pull = node.containerd.begin("Image", "PullImage", image={"image": reference})
            rig.until(TIMEOUT, "the space is reserved", lambda: before - free_bytes(node) >= SIZE)
        assert pull.cancel()
    finally:
        os.kill(pid, signal.SIGCONT)
    rig.until(15, "the space is free", lambda: before - free_bytes(node) < SIZE / 2)
    node.containerd.cri("Image", "PullImage", image={"image": reference})


def test_hydration_is_turned_on(scene, node):
    """The agent then finds an incomplete image without a reservation, as it does after an upgrade."""
    image = lazy_image(scene)
    restart(node, hydrates=False)
    before = free_bytes(node)
    node.containerd.pull(image)
    assert before - free_bytes(node) < SIZE / 2
    with scene.registry.holding(*image.layers):
        restart(node, hydrates=True)
        rig.until(TIMEOUT, "the space is reserved", lambda: before - free_bytes(node) >= SIZE)
        assert not node.is_complete(image)
