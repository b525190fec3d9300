"""Workers that go without `chunkctl drain`, and what a holder says about the images that they leave."""

import contextlib
import json
import signal

import pytest
import rig
from fleet.scene import equal

pytestmark = pytest.mark.long
# The chart's terminationGracePeriodSeconds.
GRACE_SECONDS = 30
WAITS, GIVES_UP = "handing over to the holders", "the grace period is ending"


def terminate(node):
    """Sends SIGTERM, and returns the agent's process."""
    agent = node.processes.pop("chunkd")
    agent.child.terminate()
    return agent


def check_exit(agent):
    equal(agent.child.wait(GRACE_SECONDS), 0)
    agent.forget()


def test_sigterm_right_after_the_pull(pools):
    holders, worker, image = pools.add_holders(2), pools.add(), pools.app()
    worker.containerd.pull(image)
    check_exit(terminate(worker))
    pools.night(holders[0])
    pools.check_morning(image)


@contextlib.contextmanager
def handover_without_index(pools, worker, image):
    """The worker gets SIGTERM after its pull, while the indexer is frozen. Yields the agent's process."""
    indexer = pools.indexer.process.child
    indexer.send_signal(signal.SIGSTOP)
    try:
        worker.containerd.pull(image)
        agent = terminate(worker)
        rig.until(GRACE_SECONDS, "the worker waits for the holders", lambda: WAITS in worker.log("chunkd"))
        yield agent
    finally:
        indexer.send_signal(signal.SIGCONT)


def test_sigterm_before_the_upload_to_the_indexer(pools):
    pools.add_holders(1)
    image = pools.app(mebibytes=4)
    with handover_without_index(pools, pools.add(), image) as agent:
        assert agent.child.poll() is None
    check_exit(agent)
    pools.night()
    pools.check_morning(image)


def test_pods_work_until_the_grace_period_ends(pools):
    pools.add_holders(1)
    worker = pools.add()
    with handover_without_index(pools, worker, pools.app(mebibytes=1)) as agent:
        pools.run(worker, pools.app("later", 1))
        check_exit(agent)
    assert GIVES_UP in worker.log("chunkd")


def test_sigint_ends_the_handover(pools):
    pools.add_holders(1)
    worker = pools.add()
    with handover_without_index(pools, worker, pools.app(mebibytes=1)) as agent:
        agent.child.send_signal(signal.SIGINT)
        check_exit(agent)
    assert GIVES_UP not in worker.log("chunkd")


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
    equal(holder.text("explain", image.reference).splitlines()[0], f"This node has 100% of {image.reference}.")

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
