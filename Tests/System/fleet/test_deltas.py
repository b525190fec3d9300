"""A node that has the previous build of a layer receives little more than what changed."""

import concurrent.futures
import contextlib
import os

import rig
from rig.memory_registry import Layer, busybox

from .scene import MEBIBYTE, equal, without_indexer

SIZE, SAMPLED = 12 * MEBIBYTE, "sampled"
WIRE, APPLIED, FAILED = "chunkd_peer_received_wire_bytes_total", *(f'chunkd_peer_deltas_total{{result="{result}"}}'
                                                                   for result in ("applied", "failed"))


def builds(scene, old_repository, new_repository=None):
    """Two images of incompressible files. Each file but busybox has one more byte in the second."""
    old = {f"lib/{number}": scene.random.randbytes(size) for number, size in enumerate([SIZE // 2] + [SIZE // 200] * 100)}
    new = {name: b"!" + content for name, content in old.items()}
    images = []
    for repository, files in ((old_repository, old), (new_repository or old_repository, new)):
        layer = Layer.of_files(files | {"busybox": busybox()})
        scene.files[layer.diff_id] = files
        images.append(scene.image(repository, layer))
    return images


def prefetch(node, image):
    """Returns by how much the node's counters grew, and under SAMPLED how much of WIRE a pull needed to measure its source."""
    before = {name: node.metric(name) for name in (WIRE, APPLIED, FAILED, "chunkd_plain_pull_bytes_total")}
    if is_private := "/private/" in image.reference:
        # Only a pull has the credentials.
        node.containerd.pull(image)
    sampled = node.metric(WIRE) - before[WIRE]
    node.control("prefetch", image.manifest if is_private else image.reference)
    return {name: node.metric(name) - value for name, value in before.items()} | {SAMPLED: sampled}


def test_deltas(scene):
    """With an index, for a private image, and from what the nodes had before a restart."""
    first, second, third = scene.nodes
    old, new = builds(scene, "private/deltas")
    for image in (old, new):
        # A start would leave a trace of every file, and a replay takes no deltas on a fast link.
        first.containerd.pull(image)
        first.await_attestations(image)
    prefetch(second, old)
    scene.fleet.restart(first, second)
    equal(second.metric("chunkd_plain_pull_bytes_total"), 0)
    grown = prefetch(second, new)
    # Like a replay, the samples take no deltas on a fast link. They are a part of what a start is assumed to read.
    assert grown[SAMPLED] < SIZE / 4, grown
    assert grown[WIRE] - grown[SAMPLED] < SIZE / 20 and grown[APPLIED] > 10 and not grown[FAILED], grown
    # The manifest and the config count too, since they went through the mirror.
    assert 0 <= grown["chunkd_plain_pull_bytes_total"] - len(new.layers[0].blob) < 1000, grown
    equal(scene.run(second, new), ["lazy"])
    assert prefetch(third, new)[WIRE] > SIZE
    zone, = second.control("stat", "--cluster")["zones"]
    equal(zone["plainPullBytes"], sum(node.metric("chunkd_plain_pull_bytes_total") for node in scene.nodes))
    equal(zone["sameZoneBytes"], sum(node.metric(WIRE) for node in scene.nodes))
    assert "ON THE WIRE" not in second.text("stat", "--cluster"), "a table of one zone says nothing"


def test_no_deltas_across_repositories(scene):
    first, second, _ = scene.nodes
    old, new = builds(scene, "theirs", "mine")
    for node, image in ((first, old), (first, new), (second, old)):
        prefetch(node, image)
    equal(prefetch(second, new)[APPLIED], 0)


def test_deltas_in_a_rollout(scene):
    """Without an index, nodes that prefetch a new build together divide its download."""
    old, new = builds(scene, "rollout")
    with without_indexer(scene):
        for node in scene.nodes:
            prefetch(node, old)
        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            list(pool.map(prefetch, scene.nodes, [new] * 3))
        assert scene.registry.sent[new.layers[0].digest] < 1.01 * len(new.layers[0].blob)
        for node in scene.nodes:
            scene.run(node, new)


def test_damaged_base(scene):
    """Neither the pull nor the innocent peer suffers, with an index or without."""
    first, second, _ = scene.nodes
    for is_indexed in (True, False):
        old, new = builds(scene, f"damaged-base-{int(is_indexed)}")
        with contextlib.nullcontext() if is_indexed else without_indexer(scene):
            for node, image in ((first, old), (first, new), (second, old)):
                prefetch(node, image)
            if is_indexed:
                first.await_attestations(new)
            rig.until(30, "the layer is announced", lambda new=new: first.is_complete(new))
            # The gate verifies a lazy layer after its last chunk, and would discard damage that it finds then.
            second.await_complete(old)
            data = max(second.state.glob("gate/blobs/*/data"), key=lambda path: path.stat().st_mtime_ns)
            with data.open("r+b") as file:
                os.pwrite(file.fileno(), b"damage", 3 * MEBIBYTE + 100)
            quarantines = second.metric("chunkd_peer_quarantines_total")
            grown = prefetch(second, new)
            assert grown[FAILED] > 0 and grown[WIRE] < SIZE / 3, grown
            equal(second.metric("chunkd_peer_quarantines_total"), quarantines)
            equal(scene.run(second, new), ["lazy" if is_indexed else "peers"])
