"""Later nodes, which have the cluster's index."""

import errno

import pytest
import rig
from rig.hub_cluster import TIMEOUT

from .support import (
    MIB, MINILM, SAMPLES, SERVICE, TOKEN, WEIGHTS, Testbed, expect_at_most, expect_equal, expect_files, expect_refusal, sha256)


def index(bed: Testbed, reference: str, **variables: str) -> None:
    """Mounts a model on the first node, and waits for its index."""
    if not (bed.directory / "indexer.pid").exists():
        bed.start_indexer()
    with bed.awaiting_index():
        bed.node.mount(reference, **variables)


@pytest.mark.settings(rig.ON_DEMAND + SERVICE)
def test_lazy_model(bed: Testbed) -> None:
    """MiniLM mounts without its weights, also in another layout, and then loads"""
    commit, later = bed.hub.commit(MINILM, bed.minilm), bed.nodes[1]
    index(bed, f"hf://{MINILM}")
    before = later.received_bytes()
    cache = later.mount(f"hf://{MINILM}", "--layout", "hub-cache")
    expect_at_most(later.received_bytes() - before, 4 * MIB)
    bed.client("from_cache", MINILM, commit, bed.minilm, HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE="1")


@pytest.mark.settings(rig.ON_DEMAND + SERVICE)
def test_lazy_revision(bed: Testbed) -> None:
    """a revision with one unindexed file waits for that file only, and reads the other from a peer"""
    files, later = bed.model(12), bed.nodes[1]
    bed.publish(files)
    index(bed, bed.reference)
    files["adapter.bin"] = bed.weights(2)
    bed.publish(files)
    with bed.awaiting_index():
        target = later.mount(bed.reference)
    expect_at_most(later.resident_bytes(), 3 * MIB)
    bed.hub.options.stall_after = 0
    expect_files(target, files)
    bed.resume()


@pytest.mark.settings(rig.ON_DEMAND + SERVICE)
def test_lazy_gated(bed: Testbed) -> None:
    """a gated model is lazy only with access, and is read from the origin after the agent restarts"""
    files, (first, second, third) = bed.model(9), bed.nodes
    bed.publish(files, "gated")
    index(bed, bed.reference, HF_TOKEN=TOKEN)
    target = second.mount(bed.reference, HF_TOKEN=TOKEN)
    expect_at_most(second.resident_bytes(), SAMPLES)
    expect_refusal(third, "gated", bed.reference)
    artifact = bed.push_modelpack(bed.raw_layers({WEIGHTS: files[WEIGHTS]}))
    bed.registry_file(sha256(files[WEIGHTS])).write_bytes(bytes(len(files[WEIGHTS])))
    for node in (second, third):
        expect_refusal(node, "digest|match|sha256", artifact)
    first.clear()
    bed.restart(second)
    expect_files(target, files)


def test_lazy_hydration(bed: Testbed) -> None:
    """a model mounts while its origin is slow, and then becomes complete without a reader"""
    files, later = bed.model(24), bed.nodes[1]
    size = sum(map(len, files.values()))
    bed.publish(files)
    index(bed, bed.reference)
    bed.node.clear()
    bed.hub.options.rate = 64 << 10
    target = later.mount(bed.reference)
    expect_at_most(later.resident_bytes(), size / 2)
    bed.hub.options.rate = 0
    rig.until(TIMEOUT, "the model is complete", lambda: later.resident_bytes() >= size)
    bed.hub.options.outage_from = 0
    expect_files(target, files)


def test_lazy_corrupt(bed: Testbed) -> None:
    """a corrupt chunk from the origin fails its read with EIO"""
    bed.is_reusable = False
    # Lets the read fail soon.
    bed.nodes[2].configure("gate.deadline: 6s")
    bed.restart(bed.nodes[2])
    files = bed.model(5)
    bed.publish(files)
    index(bed, bed.reference)
    bed.node.clear()
    bed.hub.options.corrupt = [WEIGHTS]
    target = bed.nodes[2].mount(bed.reference)
    with (target / WEIGHTS).open("rb", buffering=0) as file, pytest.raises(OSError) as raised:
        file.seek(len(files[WEIGHTS]) // 2)
        file.read(1)
    expect_equal(raised.value.errno, errno.EIO)
    assert bed.origin_bytes(client=bed.nodes[2].address, file=WEIGHTS) >= MIB


@pytest.mark.settings(rig.ON_DEMAND + SERVICE)
def test_service_beside_lazy_mount(bed: Testbed) -> None:
    """the Hub service completes a file that a lazy mount has begun"""
    files, later = bed.model(40), bed.nodes[1]
    bed.publish(files)
    index(bed, bed.reference)
    later.mount(bed.reference)
    expect_at_most(later.resident_bytes(), MIB)
    path = f"/{bed.repository}/resolve/main/{WEIGHTS}"
    expect_equal(later.request("GET", path, Range=f"bytes={35 * MIB}-{35 * MIB + 9}").read(), files[WEIGHTS][35 * MIB:][:10])
    expect_equal(sha256(later.request("GET", path).read()), sha256(files[WEIGHTS]))
