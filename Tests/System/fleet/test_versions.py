"""The registry serves a layer once, whichever image lists it and whatever happens to the indexer."""

import concurrent.futures
import contextlib
import os

import pytest
import rig

from .scene import MEBIBYTE, SAMPLE, equal, without_indexer


@pytest.mark.healthy
def test_new_version(scene):
    """An empty node waits only for the new layer. Each version has the other visibility than the one before."""
    first, second, third = scene.nodes
    base = [scene.layer(6 * MEBIBYTE), scene.layer_without_data(), scene.layer(MEBIBYTE, is_zstd=True)]
    scene.seed(first, scene.image("private/app", *base, scene.layer()))
    for node, repository in ((second, "private/app"), (third, "app")):
        equal(scene.run(node, scene.image(repository, *base, scene.layer())), ["lazy"] * 3 + ["download"])
    scene.check_not_downloaded(*base, nodes=2)


@pytest.mark.healthy
def test_new_version_without_holders(scene):
    """The indexer still has the index, so only what is read has to come from the registry."""
    first, second, _ = scene.nodes
    base = scene.layer(MEBIBYTE)
    old = scene.image("private/gone", base, scene.layer())
    scene.run(first, old)
    first.await_attestations(old)
    first.containerd.remove_all()
    equal(scene.run(second, scene.image("private/gone", base, scene.layer())), ["lazy", "download"])


@pytest.mark.healthy
def test_two_images_at_once(scene):
    base = scene.layer(24 * MEBIBYTE)
    images = [scene.image(name, base, scene.layer()) for name in ("private/one", "private/two", "three")]
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        list(pool.map(scene.run, scene.nodes, images))
    # A node that starts late may find the first pieces still in flight.
    assert scene.registry.sent[base.digest] < 1.5 * len(base.blob), f"{scene.registry.sent[base.digest] / len(base.blob):.2f} copies"


def learn_after_full_pull(scene, node, image):
    equal(set(scene.run(node, image)), {"download"})
    trace = node.state / "agent/content" / f"{image.manifest.removeprefix('sha256:')}.trace"
    rig.until(30, "the trace has the lowest layer", lambda: trace.exists() and "\n0 " in trace.read_text())
    node.await_attestations(image)


def check_replay(node, image):
    replays = 'chunkd_trace_replays_total{outcome="learned"'
    before = node.metric(replays)
    node.containerd.pull(image)
    rig.until(30, "the trace is replayed", lambda: node.metric(replays) > before)


@pytest.mark.healthy
def test_trace_of_full_pull(scene):
    image = scene.image("private/taught", scene.layer(4 * MEBIBYTE))
    learn_after_full_pull(scene, scene.nodes[0], image)
    check_replay(scene.nodes[1], image)


@pytest.mark.healthy
def test_trace_of_previous_build(scene):
    """The second node has run the old build lazily. Its pull of the new one passes the trace on to an empty node."""
    first, second, third = scene.nodes
    base = scene.layer(8 * MEBIBYTE)
    old, new = (scene.image("traced", base, scene.layer()) for _ in range(2))
    scene.seed(first, old)
    scene.run(second, old)
    for image in (old, new):
        second.containerd.pull(image)
        trace = second.state / "agent/content" / f"{image.manifest.removeprefix('sha256:')}.trace"
        rig.until(30, "the trace is stored", trace.exists)
    check_replay(third, new)


@pytest.mark.healthy
def test_trace_of_previous_build_on_empty_node(scene):
    """Another repository with the same layer gets none."""
    first, second, third = scene.nodes
    base = scene.layer(4 * MEBIBYTE)
    learn_after_full_pull(scene, first, scene.image("private/built", base))
    check_replay(second, scene.image("private/built", base, scene.layer()))
    other, absent = scene.image("private/stranger", base, scene.layer()), 'chunkd_trace_replays_total{outcome="absent"'
    before = third.metric(absent)
    third.containerd.pull(other)
    rig.until(30, "the lookup has ended", lambda: third.metric(absent) > before)
    assert not (third.state / "agent/content" / f"{other.manifest.removeprefix('sha256:')}.trace").exists()


@pytest.mark.healthy
def test_reason_of_containerd(scene):
    image = scene.image("unpacked/app", scene.layer())
    scene.nodes[0].containerd.pull(image)
    assert "snapshotter.unpacked" in scene.nodes[0].text("explain", image.reference)
    pull = scene.nodes[0].control("stat")["recentPulls"][0]
    equal((pull["reference"], pull["method"], pull["reason"]), (image.reference, "containerd", "excluded"))


def test_lost_indexer(scene):
    first, second, _ = scene.nodes
    image = scene.image("private/kept", scene.layer(5 * MEBIBYTE), scene.layer())
    scene.run(first, image)
    full = first.control("explain", image.reference)["recentPull"]
    scene.seed(first, image, is_started=False)
    with without_indexer(scene):
        equal(scene.run(second, image), ["lazy", "lazy"])
    scene.check_not_downloaded(*image.layers)
    lazy = second.control("explain", image.reference)["recentPull"]
    equal((full["method"], full["peerBytes"], lazy["method"]), ("full", 0, "lazy"))
    assert full["originBytes"] >= 5 * MEBIBYTE and lazy["peerBytes"] > lazy["originBytes"]


def test_no_index(scene):
    """The layers come from a peer's chunks, and are indexed from the stored copy once there is an indexer."""
    first, second, third = scene.nodes
    image = scene.image("private/late", scene.layer(9 * MEBIBYTE), scene.layer_without_data(), scene.layer(is_zstd=True))
    with without_indexer(scene):
        scene.seed(first, image, is_indexed=False)
        equal(scene.run(second, image), ["peers"] * 3)
        equal({layer["whyNotLazy"] for layer in second.pulled(image).values()}, {"index_unavailable"})
        assert "from peers' chunks" in second.text("explain", image.reference)
        assert "a peer has its chunks" in second.text("explain", "--details", image.reference)
        scene.fleet.restart(second)
    first.await_attestations(image)
    equal(scene.run(third, image), ["lazy"] * 3)
    scene.check_not_downloaded(*image.layers, nodes=2)


def test_damaged_copy(scene):
    """The only holder has a damaged chunk, so the layer is downloaded after all."""
    first, second, _ = scene.nodes
    image = scene.image("damaged", scene.layer(5 * MEBIBYTE))
    with without_indexer(scene):
        scene.seed(first, image, is_indexed=False)
        data = max(first.state.glob("gate/blobs/*/data"), key=lambda path: path.stat().st_mtime_ns)
        with data.open("r+b") as file:
            os.pwrite(file.fileno(), b"damage", 4 * MEBIBYTE + 100)
        equal(scene.run(second, image), ["download"])
    assert second.metric("chunkd_peer_quarantines_total") > 0
    # That ends the quarantine.
    scene.fleet.restart(second)


def test_earlier_images(scene):
    """containerd pulled them itself, and kept their layers. The installer's part is left to the Kubernetes tests."""
    first, second, third = scene.nodes
    base = scene.layer(9 * MEBIBYTE)
    earlier = scene.image("private/earlier", base, scene.layer())
    with first.agent_stopped():
        first.containerd.pull(earlier)
        (first.directory / "images").write_text(f"{scene.registry.host}/private/earlier {earlier.manifest}\n")
        blobs = first.directory / "blobs"
        blobs.mkdir()
        content = first.containerd.directory / "root/io.containerd.content.v1.content/blobs/sha256"
        rig.run(*first.prefix, "mount", "--bind", "-o", "ro", content, blobs)
        first.prefix += ["env", f"CONTAINERD_IMAGES={first.directory}/images", f"CONTAINERD_BLOBS={blobs}"]
    scene.fleet.await_members()
    rig.until(30, "the layers are shared", lambda: "layers that containerd kept are shared" in first.log("chunkd"))
    scene.registry.sent.clear()
    equal(scene.run(second, earlier), ["download"] * 2)
    second.await_attestations(earlier)
    equal(scene.run(third, scene.image("private/earlier", base, scene.layer())), ["lazy", "download"])
    scene.check_not_downloaded(*earlier.layers, nodes=2)


@pytest.mark.long
def test_large_zstd(scene):
    """It starts lazily while a peer has it, and is completed from the registry when that peer is gone."""
    first, second, third = scene.nodes
    layer = scene.layer(260 * MEBIBYTE, is_zstd=True)
    image = scene.image("large", layer)
    # A start would leave a trace of every file, whose replay completes the layer.
    scene.seed(first, image, is_started=False)
    second.containerd.pull(image)
    with contextlib.ExitStack() as outage:
        # Hydration must not complete the layer before these checks, from the peer or from the registry.
        with pytest.MonkeyPatch.context() as patch:
            with second.agent_frozen():
                assert scene.registry.sent[layer.digest] <= SAMPLE
                outage.enter_context(first.agent_stopped())
                patch.setattr(scene.registry, "rate", MEBIBYTE)
            equal(second.pulled(image)[layer.diff_id]["method"], "lazy")
            assert "it has a trusted index" in second.text("explain", "--details", image.reference)
            assert not second.is_complete(image)
        with second.containerd.container(image) as container:
            scene.check_files(container.root, image)
    for node in (first, second):
        node.containerd.remove_all()
    scene.fleet.await_members()
    rig.until(30, "the holders have removed it", lambda: not any(image.manifest in node.images() for node in (first, second)))

    def is_downloaded():
        third.containerd.remove_all()
        return scene.run(third, image) == ["download"]
    # Withdrawals spread with a delay. Until then a start is lazy, and must have the right files too.
    rig.until(60, "the third node no longer counts on the holders", is_downloaded)
    equal(third.pulled(image)[layer.diff_id]["whyNotLazy"], "large_layer")
