"""A cluster of three nodes, and the images that the checks in this directory have in common."""

import contextlib
import dataclasses
import itertools
import random

import rig
from rig import hedges
from rig.memory_registry import Layer, busybox

MEBIBYTE = 1 << 20
# What a node may read of a layer that it does not download: the sample for its key, and one byte as a proof.
SAMPLE = 4097


class Scene:
    def __init__(self, fleet):
        self.fleet, self.nodes, self.indexer = fleet, fleet.nodes, fleet.indexer
        # The second belongs to a tenant.
        self.registry, self.other_registry = fleet.registries
        self.random, self.numbers = random.Random(rig.SEED), itertools.count(1)
        self.files = {}

    def layer(self, size=100_000, is_zstd=False):
        """A new layer with one large file of random bytes, and some small and empty ones."""
        name = f"layer-{next(self.numbers)}"
        content = b"".join(self.random.randbytes(min(MEBIBYTE, size - start)) for start in range(0, size, MEBIBYTE))
        files = {name: content, "busybox": busybox()}
        files |= {f"{name}-{length}": self.random.randbytes(length) for length in (0, 1, 512, 4097)}
        layer = Layer.of_files(files)
        self.files[layer.diff_id] = files
        return layer.as_zstd() if is_zstd else layer

    def layer_without_data(self):
        files = {f"empty-{next(self.numbers)}": b""}
        layer = Layer.of_files(files)
        self.files[layer.diff_id] = files
        return layer

    def image(self, repository, *layers, registry=None):
        return (registry or self.registry).push(f"{repository}:{next(self.numbers)}", layers)

    @staticmethod
    def by_digest(image):
        return dataclasses.replace(image, reference=f"{image.reference.rsplit(':', 1)[0]}@{image.manifest}")

    def check_files(self, root, image):
        for layer in image.layers:
            for name, content in self.files[layer.diff_id].items():
                assert (root / name).read_bytes() == content, f"{root / name} has wrong bytes"

    def run(self, node, image):
        """Pulls and starts an image, and reads all of it. Returns how each layer came; None for one that the node had."""
        node.containerd.pull(image)
        with node.containerd.container(image) as container:
            self.check_files(container.root, image)
        if node.programs != rig.PROGRAMS:
            return None
        pulled = node.pulled(image)
        return [pulled.get(layer.diff_id, {}).get("method") for layer in image.layers]

    def seed(self, node, image, is_indexed=True, is_started=True):
        """Leaves an image on a node as it is days after the pull, and resets the registry's counters."""
        if is_started:
            self.run(node, image)
        else:
            node.containerd.pull(image)
        if is_indexed:
            node.await_attestations(image)
        self.fleet.restart(node)
        self.registry.sent.clear()

    def check_not_downloaded(self, *layers, nodes=1):
        """`nodes` is the number of nodes that may read a sample."""
        for layer in layers:
            if (excess := self.registry.sent[layer.digest] - nodes * SAMPLE) > 0:
                hedged = sum(hedges.count(node.request("/v1/spans"), layer.diff_id) for node in self.nodes)
                assert excess <= hedged * hedges.LAYER_BYTES, f"the registry sent {excess} bytes too many, with {hedged} hedged requests"

    @staticmethod
    def check_refused(node, image):
        try:
            node.containerd.pull(image)
        except rig.Failed:
            return
        raise AssertionError(f"{node.name} has pulled {image.reference}")


def equal(found, expected):
    assert found == expected, f"expected {expected}, found {found}"


@contextlib.contextmanager
def without_indexer(scene):
    scene.indexer.stop()
    try:
        yield
    finally:
        scene.indexer.start()
