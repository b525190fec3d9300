"""chunkd and the kubelet agree about the disk, and the mount table does not grow with the images."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import rig
from rig.cri import TIMEOUT
from rig.memory_registry import Layer

from .scene import MEBIBYTE

SIZE = 16 * MEBIBYTE
IDLE_MOUNTS = 128


@pytest.mark.healthy
def test_reported_usage(scene, host):
    """It is asked once, right after the pull, and must hold for the complete image."""
    sizes = [int(scene.random.lognormvariate(8, 2)) % MEBIBYTE for _ in range(400)]
    files = Layer.of_files({f"{number % 20}/{number}": scene.random.randbytes(size) for number, size in enumerate(sizes)})
    image = scene.image(scene.base(), files, is_indexed=True)
    host.text("limits", "--prefetch", "64KiB/s")
    host.containerd.pull(image)
    ours = host.containerd.usage(image)
    assert not host.is_complete(image)
    host.text("limits", "--prefetch", "none")
    scene.baseline.pull(image)
    theirs = scene.baseline.usage(image)
    assert all(0.9 < one / other < 1.1 for one, other in zip(ours, theirs, strict=True)), f"{ours}, and with overlayfs {theirs}"


@pytest.mark.healthy
def test_mount_table(scene, host):
    running = scene.image(scene.base(), scene.layer("app"))
    host.containerd.pull(running)
    container = host.containerd.run(running)
    images = [scene.image(scene.base(), *(scene.layer(f"file-{number}", 100) for number in range(49))) for _ in range(3)]
    for image in images:
        host.containerd.pull(image)
    limit = IDLE_MOUNTS + len(running.layers)
    rig.until(TIMEOUT, "idle layers are unmounted", lambda: sum(point.endswith("/mnt") for point in host.mounts()) <= limit)
    # The empty file systems for 50 layers, and the root of the engine `tree`.
    assert sum(not point.endswith("/mnt") for point in host.mounts()) <= 32 + 1
    scene.check_files(container.root, running.layers)
    scene.check_start(host, images[0])


def test_removal_frees_space(scene, host):
    for state in (contextlib.nullcontext, host.agent_frozen, host.agent_stopped):
        images = [scene.image(scene.base(SIZE), is_indexed=is_indexed) for is_indexed in (False, True)]
        before = scene.used_bytes()
        for image in images:
            host.containerd.pull(image)
            scene.check_start(host, image)
            host.await_complete(image)
        assert scene.used_bytes() - before > 2 * SIZE
        with state():
            for image in images:
                host.containerd.remove(image)
            left = scene.used_bytes() - before
        assert left < SIZE / 4, f"{state.__name__}: {left} bytes are left"


def test_removal_beside_a_monitor(scene, host):
    """A pod that binds a parent of the state directory without propagation has copies of all mounts, as this process does."""
    image, before = scene.image(scene.base(SIZE), scene.layer("app")), scene.used_bytes()
    host.containerd.pull(image)
    scene.check_files(Path(host.images()[image.manifest]["mountPath"]), image.layers)
    monitor = rig.Process(["unshare", "--mount", "--propagation", "private", "sleep", "600"], host.directory / "monitor.txt")
    try:
        rig.until(TIMEOUT, "the monitor has its mounts", lambda: Path(f"/proc/{monitor.pid}/comm").read_text() == "sleep\n")
        host.containerd.remove(image)
        assert scene.used_bytes() - before < SIZE / 4, f"{scene.used_bytes() - before} bytes are left"
        host.containerd.pull(image)
        scene.check_start(host, image)
    finally:
        monitor.kill()


def test_interrupted_pull_leaves_nothing(scene, host):
    """chunkd writes one layer, and containerd unpacks the image in the end."""
    for is_gate_killed in (False, True):
        image = scene.image(scene.base(), scene.layer("app"))
        before, written = host.stored(), host.log("chunkgate").count("layer written")
        with ThreadPoolExecutor(1) as puller, contextlib.ExitStack() as outage:
            with scene.registry.holding(image.layers[-1]):
                pull = puller.submit(host.containerd.retry, lambda image=image: host.containerd.pull(image))
                rig.until(TIMEOUT, "a layer is written", lambda count=written: host.log("chunkgate").count("layer written") > count)
                outage.enter_context(host.agent_stopped())
                if is_gate_killed:
                    host.replace_worker()
            pull.result()
            host.containerd.remove(image)
            assert host.stored() == before, f"left: {set(host.stored()) - set(before)}"


def test_pinned_image_stays(scene, host):
    for state in (contextlib.nullcontext, host.agent_stopped):
        image = scene.image(scene.base(), scene.layer("app"))
        host.containerd.pull(image)
        host.control("pin", image.reference)
        with state():
            host.containerd.remove(image)
        host.control("gc")
        sent = scene.sent(*image.layers)
        host.containerd.pull(image)
        scene.check_start(host, image)
        assert scene.sent(*image.layers) == sent, "the pinned image was downloaded again"
        host.control("unpin", image.reference)
