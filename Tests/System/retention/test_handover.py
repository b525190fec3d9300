"""Workers that go without `chunkctl drain`, and what a holder says about the images that they leave."""

import json
import signal

import pytest
import rig
from fleet.scene import equal

pytestmark = pytest.mark.long
# The chart's terminationGracePeriodSeconds.
GRACE_SECONDS = 30
WAITS = "handing over to the holders"


def terminate(node):
    """Sends SIGTERM, and returns the agent's process."""
    agent = node.processes.pop("chunkd")
    agent.child.terminate()
    return agent


def check_exit(agent):
    equal(agent.child.wait(GRACE_SECONDS), 0)
    agent.forget()


def await_handover(node):
    rig.until(GRACE_SECONDS, f"{node.name} waits for the holders", lambda: WAITS in node.log("chunkd"))


def test_sigterm_right_after_the_pull(pools):
    holders, worker, image = pools.add_holders(2), pools.add(), pools.app()
    worker.containerd.pull(image)
    check_exit(terminate(worker))
    pools.night(holders[0])
    pools.check_morning(image)


def test_sigterm_before_the_upload_to_the_indexer(pools):
    pools.add_holders(1)
    worker, image = pools.add(), pools.app(mebibytes=4)
    pools.indexer.process.child.send_signal(signal.SIGSTOP)
    try:
        worker.containerd.pull(image)
        agent = terminate(worker)
        await_handover(worker)
    finally:
        pools.indexer.process.child.send_signal(signal.SIGCONT)
    check_exit(agent)
    pools.night()
    pools.check_morning(image)


def test_pods_work_until_the_grace_period_ends(pools):
    """The holder never answers, so the agent uses all of its time."""
    (holder,), worker = pools.add_holders(1), pools.add()
    image, later = pools.app(mebibytes=1), pools.app("later", 1)
    with holder.agent_frozen():
        worker.containerd.pull(image)
        agent = terminate(worker)
        await_handover(worker)
        pools.run(worker, later)
        check_exit(agent)


def test_sigint_ends_the_handover(pools):
    (holder,), worker = pools.add_holders(1), pools.add()
    with holder.agent_frozen():
        worker.containerd.pull(pools.app(mebibytes=1))
        agent = terminate(worker)
        await_handover(worker)
        agent.child.send_signal(signal.SIGINT)
        check_exit(agent)
    assert "the grace period is ending" not in worker.log("chunkd")


@pytest.mark.parametrize("holders", [0, 2])
def test_upgrade_with_nothing_to_hand_over(pools, holders):
    pools.add_holders(holders)
    worker, image = pools.add(), pools.app(mebibytes=1)
    pools.run(worker, image)
    if holders:
        pools.await_state(image.manifest, node=worker)
    for node in reversed(pools.nodes):
        check_exit(terminate(node))
        assert WAITS not in node.log("chunkd"), f"{node.name} has waited"
        node.start("chunkd")
        pools.fleet.await_members()


def test_a_holder_knows_the_tag(pools):
    (holder,), worker = pools.add_holders(1, registries=pools.login()), pools.add()
    image = pools.app("private/app", 1)
    pools.run(worker, image)
    pools.await_state(image.manifest, copies=1)
    pools.night()
    equal(holder.text("images").splitlines()[1].replace(",", " ").split()[:3], [image.reference, image.manifest[7:19], "retained"])
    equal({blob["blob"] for blob in holder.control("explain", image.reference)["blobs"]}, {layer.diff_id for layer in image.layers})

    stranger = pools.add()
    assert "private/app" not in json.dumps([stranger.request("/v1/images"), pools.view(stranger)])
    # The registry alone says what a tag stands for.
    (holder.directory / "image").mkdir()
    with pools.registry.down(), pytest.raises(rig.Failed):
        holder.text("mount", image.reference, holder.directory / "image")

    equal(holder.control("image", "rm", image.reference)["manifestDigest"], image.manifest)
    assert image.manifest not in holder.images()


def test_a_moved_tag_removes_nothing(pools):
    (holder,), manifests = pools.add_holders(1), set()
    for _ in range(2):
        image = pools.registry.push("app:latest", [pools.layer()])
        pools.run(pools.add(), image)
        pools.await_state(image.manifest, copies=1)
        pools.night()
        manifests.add(image.manifest)
    with pytest.raises(rig.Failed, match="2 retained images"):
        holder.text("image", "rm", image.reference)
    equal(set(holder.images()), manifests)
