"""A peer that is alive but short of CPU time does not send its readers to the registry."""

import concurrent.futures

import pytest
from rig.cpu_quota import cpu_quota
from rig.memory_registry import Layer, busybox

from .scene import MEBIBYTE

# The chart's request for the agent, in millicores.
CPU_REQUEST = 100


def programs(scene, mebibytes):
    """A layer that compresses as real ones do. The bytes of each file are permuted, so that no two share a chunk."""
    program = busybox()
    files = {f"program-{next(scene.numbers)}": program.translate(bytes(scene.random.sample(range(256), 256)))
             for _ in range(mebibytes * MEBIBYTE // len(program))}
    layer = Layer.of_files(files)
    scene.files[layer.diff_id] = files
    return layer


@pytest.mark.long
def test_only_peer_is_starved(scene):
    source, *readers = scene.nodes
    image = scene.image("starved", programs(scene, 60), programs(scene, 10), scene.layer())
    other = scene.image("busy", scene.layer(70 * MEBIBYTE), registry=scene.other_registry)
    scene.seed(source, image)
    with cpu_quota(source.processes["chunkd"].pid, CPU_REQUEST), concurrent.futures.ThreadPoolExecutor() as pool:
        # A pull of its own competes for the source's quota.
        pull = source.containerd.begin("Image", "PullImage", image={"image": other.reference})
        list(pool.map(lambda node: scene.run(node, image), readers))
    pull.result(120)
    copies = sum(scene.registry.sent[layer.digest] for layer in image.layers) / sum(len(layer.blob) for layer in image.layers)
    assert copies <= 0.1, f"the registry sent {copies:.2f} copies"
