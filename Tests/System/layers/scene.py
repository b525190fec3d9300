"""The images that the tests in this directory have in common."""

import itertools
import os
import random

import rig
from rig import cri
from rig.container_host import index
from rig.memory_registry import Layer, busybox

MEBIBYTE = 1 << 20


class Scene:
    def __init__(self, registry, disk):
        self.registry, self.disk = registry, disk
        self.random, self.numbers = random.Random(rig.SEED), itertools.count(1)
        self.files = {}

    def layer(self, name, size=10_000, has_busybox=False):
        """A new layer with one file of random bytes."""
        files = {name: self.random.randbytes(size)} | ({"busybox": busybox()} if has_busybox else {})
        layer = Layer.of_files(files)
        self.files[layer] = files
        return layer

    def base(self, size=10_000):
        return self.layer("base", size, has_busybox=True)

    def image(self, *layers, repository=None, is_indexed=False, **config):
        """By default in a repository of its own."""
        number = next(self.numbers)
        image = self.registry.push(f"{repository or f'app-{number}'}:{number}", layers, **config)
        return index(image) if is_indexed else image

    def check_files(self, root, layers):
        """For layers that `layer` has made."""
        for name, content in {name: content for layer in layers for name, content in self.files[layer].items()}.items():
            assert (root / name).read_bytes() == content, f"{root / name} has wrong bytes"

    def check_start(self, host, image):
        with host.containerd.container(image) as container:
            self.check_files(container.root, image.layers)

    def sent(self, *layers):
        """Without the samples for their keys."""
        return sum(self.registry.sent[layer.digest] - self.registry.sampled[layer.digest] for layer in layers)

    def used_bytes(self):
        """As the kubelet sees them, so they include files that are deleted and still open."""
        status = os.statvfs(self.disk)
        return (status.f_blocks - status.f_bfree) * status.f_frsize


def served(found):
    """For each layer of a snapshot's mount, lowest first, whether chunkd serves it."""
    return ["/gate/lower/" in path for path in reversed(cri.layer_directories(found))]


def user_namespaces():
    return [False, True] if cri.version() >= "2" else [False]
