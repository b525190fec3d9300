"""A node that pulls a large layer alone keeps few of its pieces, and the registry still sends one copy."""

import concurrent.futures
import contextlib
import json
import time

import pytest
import rig
from rig.cri import TIMEOUT

from .scene import MEBIBYTE, equal
from .test_running_downloads import PIECE, await_upload, holding_end, uploaded

pytestmark = pytest.mark.long


@contextlib.contextmanager
def until_logged(node, message):
    before = node.log("chunkd").count(message)
    yield
    rig.until(TIMEOUT, f"{node.name} logs {message!r}", lambda: node.log("chunkd").count(message) > before)


@contextlib.contextmanager
def late_peer(scene, image):
    """During the block, the first node pulls solo and the second waits. Both pulls must then succeed."""
    (first, second, _), (layer,), before = scene.nodes, image.layers, uploaded(scene)
    with concurrent.futures.ThreadPoolExecutor(2) as pool, holding_end(scene, layer):
        with until_logged(first, "solo pull: pieces"), scene.registry.holding_piece(layer, PIECE):
            pulls = [pool.submit(first.containerd.pull, image)]
            rig.until(TIMEOUT, "the upload begins", lambda: uploaded(scene) > before)
        await_upload(scene, layer, before)
        with until_logged(second, "waiting for the index"):
            pulls.append(pool.submit(second.containerd.pull, image))
        yield
    for pull in pulls:
        pull.result()


@pytest.fixture
def image(scene, monkeypatch):
    # Above the 40 MB/s that a solo pull needs, and slower than the indexer, which would otherwise need the pieces on the disk.
    monkeypatch.setattr(scene.registry, "rate", 50 * MEBIBYTE)
    for node in scene.nodes:
        node.containerd.remove_all()
    yield scene.image("private/solo", scene.layer(513 * MEBIBYTE))
    for node in scene.nodes:
        node.containerd.remove_all()


def copies(scene, image):
    return scene.registry.sent[image.layers[0].digest] / len(image.layers[0].blob)


@pytest.mark.healthy
def test_late_peer_waits_for_the_index(scene, image):
    with late_peer(scene, image):
        pass
    equal([scene.run(node, image) for node in scene.nodes], [["download"], ["lazy"], ["lazy"]])
    assert copies(scene, image) <= 1.05


def test_slow_pull_releases_its_peer(scene, image):
    """The first node's image also has a layer that trickles."""
    (first, second, _), (layer,), slow, before = scene.nodes, image.layers, scene.layer(400 * MEBIBYTE), uploaded(scene)
    with concurrent.futures.ThreadPoolExecutor(2) as pool, contextlib.ExitStack() as held:
        pieces = [held.enter_context(contextlib.ExitStack()) for _ in range(99)]
        for number, piece in enumerate(pieces):
            piece.enter_context(scene.registry.holding_piece(slow, number * PIECE))
        with until_logged(first, "solo pull: pieces"), scene.registry.holding_piece(layer, PIECE):
            pull = pool.submit(first.containerd.pull, scene.image("private/solo", layer, slow))
            rig.until(TIMEOUT, "the upload begins", lambda: uploaded(scene) > before)
        waiting = pool.submit(second.containerd.pull, image)
        while pieces and not waiting.done():
            pieces.pop(0).close()
            time.sleep(2)
        waiting.result(0)
    pull.result()
    ends = [line for line in second.log("chunkd").splitlines() if "solo pull ended" in line and image.manifest in line]
    assert [json.loads(line)["timedOut"] for line in ends] == ["false"]
    scene.run(second, image)


def test_indexer_loses_the_upload(scene, image):
    with late_peer(scene, image):
        scene.indexer.stop()
        scene.indexer.start()
    scene.indexer.await_index(image)
    scene.run(scene.nodes[1], image)
    equal(scene.run(scene.nodes[2], image), ["lazy"])
    # The second half is downloaded again.
    assert copies(scene, image) <= 1.55


def test_agent_is_killed(scene, image):
    with late_peer(scene, image), scene.nodes[0].agent_stopped():
        pass
    for node in scene.nodes[:2]:
        with node.containerd.container(image) as container:
            scene.check_files(container.root, image)
    scene.fleet.await_members()
