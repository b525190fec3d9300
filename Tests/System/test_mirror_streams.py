"""What streaming through the mirror means for containerd: its disk, its progress timeout, and wrong bytes."""

import concurrent.futures
import os
import time

import grpc
import harness
import pytest
import rig
from rig.fleet import Fleet
from rig.memory_registry import Handler, Layer, MemoryRegistry

MEBIBYTE = 1 << 20
PIECE = 4 * MEBIBYTE
# The kubelet evicts pods below this, and checks every ten seconds.
EVICTION_PERCENT = 15


class Forging(Handler):
    def send_piece(self, piece):
        if self.headers["Range"] == f"bytes={PIECE}-{2 * PIECE - 1}" and self.server.forgeries:
            self.server.forgeries -= 1
            piece = bytes(len(piece))
        super().send_piece(piece)


@pytest.fixture(scope="module")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 1) as directory:
        yield directory


@pytest.fixture
def registry():
    with MemoryRegistry(Forging) as started:
        started.forgeries = 0
        yield started


@pytest.fixture
def fleet(request, disk, registry):
    with Fleet(disk / "fleet", [registry]) as started:
        yield started
        for node in [] if harness.has_passed(request) else started.nodes:
            node.keep_logs()


def layer(mebibytes, zeros=0):
    return Layer.of_files({"data": os.urandom(mebibytes * MEBIBYTE) + bytes(zeros * MEBIBYTE)})


def free_percent(path):
    space = os.statvfs(path)
    return 100 * space.f_bavail / space.f_blocks


def leave_free(fleet, percent, mebibytes):
    """Fills the disk, so that `percent` remain after so many more are written."""
    os.sync()
    space = os.statvfs(fleet.directory)
    size = (space.f_bavail - space.f_blocks * percent // 100) * space.f_frsize - mebibytes * MEBIBYTE
    rig.run("fallocate", "-l", size, fleet.directory / "filler")


@pytest.mark.parametrize("discards_layers", [False, pytest.param(True, marks=pytest.mark.long)])
def test_no_disk_pressure(fleet, registry, discards_layers):
    """containerd writes 40 MiB of blobs and 80 MiB of files, and would end just above the kubelet's threshold."""
    fleet.discards_layers = discards_layers
    node = fleet.add(mirror_only=True)
    leave_free(fleet, EVICTION_PERCENT + 1, 120)
    node.containerd.pull(registry.push("app:1", [layer(20, zeros=20) for _ in range(2)]))
    rig.until(10, "the disk is above the threshold", lambda: free_percent(fleet.directory) >= EVICTION_PERCENT)
    assert node.metric('chunkd_mirror_bytes_total{source="registry"}') >= 40 * MEBIBYTE


@pytest.mark.long
def test_image_that_just_fits(fleet, registry):
    """containerd writes a blob of 30 MiB and 260 MiB of files, also into the blocks reserved for root. A copy would not fit."""
    node = fleet.add(mirror_only=True)
    space = os.statvfs(fleet.directory)
    leave_free(fleet, 2, 290 - (space.f_bfree - space.f_bavail) * space.f_frsize // MEBIBYTE)
    node.containerd.pull(registry.push("app:1", [layer(30, zeros=230)]))
    assert node.metric('chunkd_mirror_bytes_total{source="registry"}') >= 30 * MEBIBYTE


def test_no_second_copy(fleet, registry):
    image = registry.push("app:1", [layer(10)])
    for _ in range(3):
        node = fleet.add(mirror_only=True)
        node.containerd.pull(image)
        places = node.state / "agent/mirror/places" / image.layers[0].digest.removeprefix("sha256:")
        rig.until(10, "containerd has the only copy", lambda node=node, places=places:
                  places.exists() and node.metric("chunkd_mirror_cache_bytes") < MEBIBYTE)
        # The next node can only get the layer from this one, which has it from a peer itself.
        if len(fleet.nodes) > 1:
            fleet.remove(fleet.nodes[0])
    assert registry.sent[image.layers[0].digest] < 1.05 * len(image.layers[0].blob)


@pytest.mark.long
def test_forged_piece(fleet, registry):
    """The registry gives one node a wrong piece, which that passes on before it can verify the layer."""
    forger, victim = fleet.add(mirror_only=True), fleet.add(mirror_only=True)
    image = registry.push("app:1", [layer(13)])
    registry.forgeries = 1
    with concurrent.futures.ThreadPoolExecutor() as pool, registry.holding_piece(image.layers[0], 3 * PIECE):
        pulls = [pool.submit(forger.containerd.pull, image)]
        registry.await_held_piece()
        rig.until(30, "the first pieces have arrived", lambda: registry.sent[image.layers[0].digest] >= 3 * PIECE)
        pulls.append(pool.submit(victim.containerd.pull, image))
        rig.until(30, "the peer has sent them", lambda: victim.metric('chunkd_mirror_bytes_total{source="peer"}') >= 3 * PIECE)
    for pull in pulls:
        with pytest.raises((grpc.RpcError, rig.Failed), match="digest"):
            pull.result()
    # The kubelet retries after ten seconds. Until its next garbage collection, containerd would resume the wrong download.
    rig.until(10, "containerd has discarded the download", lambda: not any((victim.content / "../../ingest").iterdir()))
    victim.containerd.pull(image)
    assert (victim.content / image.layers[0].digest.removeprefix("sha256:")).read_bytes() == image.layers[0].blob
    assert victim.metric('chunkd_fetch_errors_total{source="peer",reason="wrong_bytes"}') == 1


@pytest.mark.long
def test_layer_that_outlasts_the_progress_timeout(fleet, registry):
    """By default containerd cancels a pull after five minutes without progress, and this layer takes six."""
    nodes = [fleet.add(mirror_only=True) for _ in range(2)]
    image = registry.push("app:1", [layer(36)])
    registry.rate = MEBIBYTE / 10
    start = time.monotonic()
    for pull in [node.containerd.begin("Image", "PullImage", image={"image": image.reference}) for node in nodes]:
        pull.result(600)
    assert time.monotonic() - start > 300
    assert registry.sent[image.layers[0].digest] < 1.2 * len(image.layers[0].blob)
