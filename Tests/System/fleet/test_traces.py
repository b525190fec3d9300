"""What a learned trace contains."""

import rig
from rig.memory_registry import Layer

from .scene import MEBIBYTE, equal

REPLAYS = 'chunkd_trace_replays_total{outcome="learned"'


def traced(node, image, layer):
    """For each chunk of the layer, whether the node's trace lists it. Empty without a trace of the layer."""
    path = node.state / "agent/content" / f"{image.manifest.removeprefix('sha256:')}.trace"
    lines = [line.split() for line in path.read_text().splitlines()] if path.exists() else []
    for number, (_, diff_id, count) in enumerate(words for words in lines if words[0] == "blob"):
        if diff_id == layer.diff_id:
            runs = [(int(words[1]), int(words[2]) if words[2:] else 1) for words in lines if words[0] == str(number)]
            return [any(first <= chunk < first + length for first, length in runs) for chunk in range(int(count))]
    return []


def test_only_reads_are_learned_after_full_pull(scene):
    first, second, _ = scene.nodes
    sizes = {"read": 2, "unread": 2, "mixed/read": 1, "mixed/unread": 12}
    files = {name: scene.random.randbytes(size * MEBIBYTE) for name, size in sizes.items()}
    read, unread, mixed = (Layer.of_files({name: content for name, content in files.items() if name.startswith(prefix)})
                           for prefix in ("read", "unread", "mixed"))
    image = scene.image("private/selective", scene.layer(), read, unread, mixed)

    def has_reads(node):
        return set(traced(node, image, read)) == {True} and any(traced(node, image, mixed))

    first.containerd.pull(image)
    equal({first.pulled(image)[layer.diff_id]["method"] for layer in image.layers}, {"download"})
    with first.containerd.container(image) as container:
        # This opens the other files, but reads nothing of them.
        for name in ("unread", "mixed/unread"):
            (container.root / name).open("rb").close()
        for name in ("mixed/read", "read"):
            assert (container.root / name).read_bytes() == files[name], f"{name} has wrong bytes"
        rig.until(30, "the trace has the reads", lambda: has_reads(first))
    first.await_attestations(image)

    before = second.metric(REPLAYS)
    second.containerd.pull(image)
    rig.until(30, "the trace is replayed", lambda: second.metric(REPLAYS) > before)
    rig.until(30, "the replayed trace has the reads", lambda: has_reads(second))
    equal(set(traced(second, image, unread)), {False})
    chunks = traced(second, image, mixed)
    assert chunks[0] and not any(chunks[len(chunks) // 2:]), chunks
