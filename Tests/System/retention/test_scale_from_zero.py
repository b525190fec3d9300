"""The first node of the morning needs only the holders."""

from pathlib import Path

import pytest
import rig
from fleet.scene import MEBIBYTE, equal
from fleet.test_traces import REPLAYS, traced

from .pools import eventually


def test_prepared_rollout(pools):
    """The image is never mounted before its first, lazy start."""
    holders, image = pools.add_holders(2), pools.app(mebibytes=10)
    reply = pools.retain(pools.add(), image.reference)
    equal((reply["download"]["manifestDigest"], reply["retention"]["copies"]), (image.manifest, 2))
    # The work directory has the job's name.
    problems = [line.replace(rig.WORK, "") for node in pools.nodes for line in node.new_problems()]
    equal([line for line in problems if "retain" in line or "retention" in line], [])
    pools.night(holders[0])
    assert f"{image.reference}  " in (text := holders[1].text("images", "--cluster", image.reference)), text
    pools.check_morning(image)


def test_bootstrap_is_made_at_the_first_mount(pools):
    (holder,), image = pools.add_holders(1), pools.app(mebibytes=1)
    pools.retain(pools.add(), image.reference)
    pools.fleet.restart(holder)
    equal(holder.images()[image.manifest]["bootstrapBytes"], 1)
    target = holder.directory / "image"
    target.mkdir()
    holder.containerd.pull(image)
    with holder.containerd.container(image) as container:
        holder.text("mount", image.reference, target)
        for root in (Path(f"{holder.containerd.root}{target}"), container.root):
            pools.check_files(root, image)


def savings(nodes):
    return [(node.metric("chunkd_plain_pull_bytes_total"), node.request("/v1/stat")["traffic"]["neverNeededBytes"]) for node in nodes]


@pytest.mark.long
def test_use_alone_retains(pools):
    """The large layer exceeds each holder's budget, and the worker vanishes without a drain."""
    holders, worker, image = pools.add_holders(3, "140MiB"), pools.add(), pools.app(mebibytes=150)
    size = sum(len(content) for layer in image.layers for content in pools.files[layer.diff_id].values())
    before = savings(holders)
    pools.run(worker, image)
    pools.await_state(image.manifest)
    assert (sent := pools.registry.sent[image.layers[0].digest]) <= 1.01 * len(image.layers[0].blob), f"the registry sent {sent} bytes"
    shares = [pools.stored(holder) for holder in holders]
    assert max(shares) <= 140 * MEBIBYTE and sum(shares) <= 2.2 * size, f"shares of {size} bytes: {shares}"

    pools.night()
    equal(savings(holders), before)
    text = holders[0].text("images", "--cluster")
    assert all(part in text for part in (image.reference, "2 copies", "140 MiB")), text
    eventually("the metric", lambda: holders[0].metric('chunkd_retention_images{copies="2",reason="none"}'), lambda count: count >= 1)

    pools.night(holders[0])
    peers = pools.check_morning(image).request("/v1/peers")["peers"]
    received = {peer["name"]: peer["receivedBytes"] for peer in peers}
    assert all(received[holder.name] > MEBIBYTE for holder in pools.holders), f"not all holders have sent: {received}"


def learn_trace(pools, worker, image):
    worker.containerd.pull(image)
    with worker.containerd.container(image) as container:
        pools.check_files(container.root, image)
        rig.until(60, "the worker learns a trace", lambda: any(traced(worker, image, image.layers[0])))


@pytest.mark.long
def test_drain_leaves_data_index_and_trace(pools):
    holders, worker, image = pools.add_holders(3), pools.add(), pools.app()
    learn_trace(pools, worker, image)
    pools.drain(worker)
    pools.night(holders[0])
    node = pools.check_morning(image)
    eventually("the learned trace is replayed", lambda: node.metric(REPLAYS), bool, 30)


@pytest.mark.long
def test_pod_on_a_holder(pools):
    """chunkgate has the image already, so the agent gets no request for it."""
    holders, worker, image = pools.add_holders(3), pools.add(), pools.app()
    learn_trace(pools, worker, image)
    pools.drain(worker)
    pools.night()
    holder = min(holders, key=pools.stored)
    pools.registry.sent.clear()
    holder.containerd.pull(image)
    with holder.containerd.container(image) as container:
        eventually("the learned trace is replayed", lambda: holder.metric(REPLAYS), bool, 30)
        pools.check_files(container.root, image)
    pools.check_not_downloaded(*image.layers, nodes=3)


@pytest.mark.long
@pytest.mark.parametrize("is_tag_offered", [False, True])
def test_explain_on_a_holder(pools, is_tag_offered):
    (holder,), image = pools.add_holders(1), pools.app(mebibytes=1)
    pools.retain(pools.add(), (image if is_tag_offered else pools.by_digest(image)).reference)
    holder.containerd.pull(image)
    with holder.containerd.container(image):
        equal({blob["blob"] for blob in holder.control("explain", image.reference)["blobs"]}, {layer.diff_id for layer in image.layers})


@pytest.mark.long
def test_beside_an_older_node(pools, previous):
    old = pools.add(previous)
    holders, worker, image = pools.add_holders(3), pools.add(), pools.app()
    pools.retain(worker, image.reference)
    for node in (old, holders[0]):
        equal(pools.view(node)["unanswered"], [])
    pools.fleet.remove(worker)
    pools.registry.sent.clear()
    pools.run(old, image)
    pools.check_not_downloaded(*image.layers, nodes=len(pools.nodes))
    pools.run(old, pools.app("other", 1))
