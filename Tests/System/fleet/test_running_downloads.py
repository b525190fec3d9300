"""A download that is still running feeds the indexer, and gives way to an index."""

import concurrent.futures

import pytest
import rig
from rig.cri import TIMEOUT
from rig.fleet import metric

from .scene import MEBIBYTE, SAMPLE, equal

PIECE = 4 * MEBIBYTE
# Its last piece can be held for over a minute.
UPLOADED_SIZE = 33 * MEBIBYTE
LAZY, PULLED = (f'chunkd_layers_total{{result="{result}"}}' for result in ("lazy", "pulled"))


def uploaded(scene):
    return metric(scene.indexer.metrics, "chunkd_indexer_received_bytes_total")


def holding_end(scene, layer):
    return scene.registry.holding_piece(layer, (len(layer.blob) - 1) // PIECE * PIECE)


def await_upload(scene, layer, before):
    scene.registry.await_held_piece()
    rig.until(30, "the indexer has the first piece", lambda: uploaded(scene) >= before + PIECE)
    assert scene.registry.sent[layer.digest] < len(layer.blob), "the download has ended"


def test_upload_during_download(scene):
    first, second, _ = scene.nodes
    # Their unfinished offers of other tests' layers would count as uploads.
    for node in scene.nodes:
        node.containerd.remove_all()
    layer = scene.layer(UPLOADED_SIZE)
    image, before = scene.image("private/arriving", layer), uploaded(scene)
    with concurrent.futures.ThreadPoolExecutor(1) as pool, holding_end(scene, layer):
        pull = pool.submit(first.containerd.pull, image)
        await_upload(scene, layer, before)
    pull.result()
    scene.indexer.await_index(image)
    first.await_attestations(image)
    excess = scene.registry.sent[layer.digest] - len(layer.blob)
    assert excess <= SAMPLE, f"the registry sent {excess} bytes more than one copy"
    equal(scene.run(second, image), ["lazy"])


@pytest.mark.long
def test_abandoned_upload(scene):
    """The uploader dies, so the indexer may have to wait 30 s before it asks another node."""
    first, second, third = scene.nodes
    layer = scene.layer(UPLOADED_SIZE)
    image, before = scene.image("abandoned", layer), uploaded(scene)
    with holding_end(scene, layer):
        # containerd would complete a pull by itself.
        command = first.command("chunkctl", "prefetch", image.reference, "--config", first.config)
        prefetch = rig.Process(command, first.directory / "prefetch.log")
        await_upload(scene, layer, before)
        with first.agent_stopped():
            prefetch.kill()
            equal(scene.run(second, image), ["download"])
            scene.indexer.await_index(image)
            equal(scene.run(third, image), ["lazy"])
    scene.fleet.await_members()


@pytest.mark.long
def test_download_turns_lazy(scene):
    """One node still waits for its first piece when another has the whole layer, and has had it indexed."""
    slow, fast, _ = scene.nodes
    layer = scene.layer(260 * MEBIBYTE)
    image = scene.image("private/overtaken", layer)
    lazy, pulled = slow.metric(LAZY), slow.metric(PULLED)
    with concurrent.futures.ThreadPoolExecutor(1) as pool, scene.registry.holding_piece(layer, 0):
        pull = pool.submit(slow.containerd.pull, image)
        scene.registry.await_held_piece()
        # It waits up to 30 s for the other node's piece, and then asks the registry.
        fast.containerd.pull(image)
        fast.await_attestations(image)
        rig.until(TIMEOUT, "the download turns lazy", lambda: slow.metric(LAZY) > lazy)
        # The pull does not wait for the piece, which is still held.
        pull.result(TIMEOUT)
    equal(slow.metric(PULLED), pulled)
    equal(scene.run(slow, image), ["lazy"])
    copies = scene.registry.sent[layer.digest] / len(layer.blob)
    assert copies < 1.5, f"{copies:.2f} copies"
    for node in (slow, fast):
        node.containerd.remove_all()
