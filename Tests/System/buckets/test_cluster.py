"""Three nodes and the indexer."""

import contextlib

import pytest
import rig
from models.support import MIB, expect_at_most, expect_equal, expect_files, invert_bytes
from rig.bucket_store import PORT, key
from rig.hub_cluster import HOST

from .scene import READER, ROLE, SAMPLES, TOKEN

pytestmark = pytest.mark.long


@contextlib.contextmanager
def awaiting_digest(scene):
    log = scene.directory / "indexer.log"
    yield
    rig.until(60, "the indexer reads the object",
              lambda: any("object read" in line and f"{scene.reference}/model." in line for line in log.read_text().splitlines()))


def test_nodes_in_turn(scene):
    """With `indexer.address` and no choice of a store, the bucket serves the first node and the indexer, and no other node."""
    files = scene.put(scene.model(40))
    token = scene.scratch / "token"
    token.write_text(TOKEN)
    with awaiting_digest(scene):
        expect_files(scene.node.mount(scene.reference, AWS_ROLE_ARN=ROLE, AWS_WEB_IDENTITY_TOKEN_FILE=str(token)), files)
        # The first node has waited for no other download than its own.
        expect_equal(scene.front.sent(HOST), 0)
    for node in scene.nodes[1:]:
        expect_files(node.mount(scene.reference, **READER), files)
        expect_at_most(scene.front.sent(node.address), SAMPLES)
    expect_equal(scene.front.sent(HOST), len(files["model.safetensors"]))
    assert "result" not in scene.volume(key("noread"), scene.nodes[1])


def test_nodes_at_once(scene):
    def counted():
        return sum(node.control("stat")["saving"]["sentBytes"] for node in scene.nodes)

    files, before = scene.put({f"{number}.safetensors": scene.weights(20) for number in range(6)}), counted()
    for mounted in scene.mount_at_once(scene.nodes, scene.reference, **READER):
        expect_files(mounted, files)
    expect_at_most(scene.front.sent(), 2.1 * sum(map(len, files.values())))
    rig.until(60, "the saving includes what the indexer has read", lambda: abs((counted() - before) / scene.front.sent() - 1) < 0.05)


def test_new_version(scene):
    """The indexer's digest of the old version is not taken for the new one, and unchanged objects are not read again."""
    old = scene.put(scene.model(20) | {"adapter.bin": scene.weights(2)})
    with awaiting_digest(scene):
        scene.mount_at_once(scene.nodes[:2], scene.reference, **READER)
    new = old | scene.put({"adapter.bin": scene.random.randbytes(len(old["adapter.bin"]))})
    scene.front.log.clear()
    expect_files(scene.nodes[1].mount(scene.reference, **READER), new)
    expect_at_most(scene.front.sent(), 5 * MIB)


def test_overwritten_under_a_lazy_mount(scene):
    files, (first, second, _) = scene.put(scene.model(20)), scene.nodes
    with awaiting_digest(scene), scene.awaiting_index():
        first.mount(scene.reference, **READER)
    first.clear()
    pending = [True]
    # Only samples get through, until the object has changed.
    scene.front.faults.before = lambda request: (503, "SlowDown", "") if pending and request.length > 4096 else None
    mounted = second.mount(scene.reference, **READER)
    scene.put({"model.safetensors": scene.random.randbytes(len(files["model.safetensors"]))})
    pending.clear()
    rig.until(60, "doctor names the object", lambda: b"model.safetensors' was overwritten" in second.attempt("doctor").stdout)
    with pytest.raises(OSError, match="Input/output error"):
        (mounted / "model.safetensors").read_bytes()


def test_other_endpoint(scene):
    """The indexer does not contact an endpoint that only the node's administrator has chosen."""
    files = scene.put(scene.model(5))
    for mounted in scene.mount_at_once(scene.nodes[:2], scene.reference, **READER, AWS_ENDPOINT_URL=f"http://{HOST}:{PORT}"):
        expect_files(mounted, files)
    assert any("not in the indexer's s3.endpoints" in log.read_text() for log in scene.logs())
    assert scene.prefix + "/" not in (scene.directory / "indexer.log").read_text()


def test_retention(scene):
    """A holder without credentials keeps the model, and a new node gets it from there."""
    files, (first, holder, last) = scene.put(scene.model(20)), scene.nodes
    scene.make_holder(holder)
    with awaiting_digest(scene):
        first.control("retain", "--wait", scene.reference, **READER)
    first.clear()
    expect_files(last.mount(scene.reference, **READER), files)
    expect_at_most(scene.front.sent(last.address), SAMPLES)
    assert "result" not in scene.volume(None, holder)


def test_lost_indexer(scene):
    files = scene.put(scene.model(5))
    scene.script("indexer", "stop")
    try:
        expect_files(scene.node.mount(scene.reference, **READER), files)
    finally:
        scene.script("indexer", "start")


def test_peer_with_wrong_bytes(scene):
    """Runs last, since the second node avoids the first for a while afterwards."""
    files = scene.put(scene.model(20))
    with awaiting_digest(scene):
        scene.node.mount(scene.reference, **READER)
    invert_bytes(scene.node.blobs(len(files["model.safetensors"]))[0], MIB, 11 * MIB)
    expect_files(scene.nodes[1].mount(scene.reference, **READER), files)
