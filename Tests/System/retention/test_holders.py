"""Retention heals, and stays within its budget."""

import contextlib
import os
import shutil
import time

import pytest
from fleet.scene import MEBIBYTE, equal

from .pools import GRACE_PERIOD, PATIENCE, RECEIVED, eventually

pytestmark = pytest.mark.long
# Time in which holders would notice a change and act on it.
SETTLING = 25


@pytest.fixture
def image(pools):
    """An image that only three holders have."""
    pools.add_holders(3)
    found = pools.app(mebibytes=64)
    pools.retain(pools.add(), found.reference)
    pools.night()
    pools.registry.sent.clear()
    return found


def shares(pools):
    return {holder.name: pools.stored(holder) for holder in pools.holders}


def test_restart_moves_nothing(pools, image):
    before, (first, *others) = shares(pools), pools.holders
    first.power_off()
    time.sleep(SETTLING)
    first.configure()
    first.power_on()
    pools.fleet.restart(*others)
    time.sleep(SETTLING)
    pools.await_state(image.manifest)
    equal(shares(pools), before)
    assert (received := sum(holder.metric(RECEIVED) for holder in pools.holders)) < MEBIBYTE, f"{received} bytes were moved"
    pools.check_morning(image)


def test_lost_share_is_restored(pools, image):
    pools.night(max(pools.holders, key=pools.stored))
    before, lost = shares(pools), time.monotonic()
    eventually("the view shows the loss", lambda: pools.state(image.manifest), lambda state: state.get("copies") == 1)
    eventually("the repair begins", lambda: shares(pools), lambda found: found != before, GRACE_PERIOD + PATIENCE)
    assert (waited := time.monotonic() - lost) > GRACE_PERIOD - SETTLING, f"the repair began after {waited:.0f} seconds"
    pools.await_state(image.manifest)
    pools.check_not_downloaded(*image.layers, nodes=2)
    pools.night(pools.holders[0])
    pools.check_morning(image)


def test_all_holders_are_replaced(pools, image):
    for old in pools.holders:
        pools.add_holders(1)
        pools.drain(old)
        pools.night(old)
    pools.await_state(image.manifest)
    pools.check_not_downloaded(*image.layers, nodes=6)
    pools.check_morning(image)


@pytest.mark.parametrize("budget", [1024, 56])
def test_share_outlasts_containerds_removal(pools, budget):
    """Every holder has run the image, and removes it at once. The smaller budget fits only a share."""
    holders, image = pools.add_holders(4, f"{budget}MiB"), pools.app(mebibytes=64)
    pools.run(holders[0], image)
    holders[0].await_attestations(image)
    for holder in holders[1:]:
        holder.containerd.pull(image)
        with holder.containerd.container(image) as container:
            pools.check_files(container.root, image)
    pools.await_state(image.manifest)
    pools.registry.sent.clear()
    for holder in holders:
        holder.containerd.remove_all()
    time.sleep(SETTLING)
    eventually("the shares fit", lambda: shares(pools), lambda found: max(found.values()) <= budget * MEBIBYTE, 3 * PATIENCE)
    time.sleep(SETTLING)
    pools.await_state(image.manifest)
    pools.check_not_downloaded(*image.layers, nodes=2 * len(holders))
    pools.night(holders[0])
    pools.check_morning(image)


@pytest.mark.parametrize("is_agent_down", [False, True])
def test_budget_after_many_removals(pools, is_agent_down):
    """The small holder has run three times its budget."""
    (holder,), _ = pools.add_holders(1, "24MiB"), pools.add_holders(2, "128MiB")
    own = pools.stored(holder)
    images = [pools.app(f"app-{number}", 8) for number in range(6)]
    for each in images:
        pools.run(holder, each)
    for each in images:
        pools.await_state(each.manifest)
    with holder.agent_stopped() if is_agent_down else contextlib.nullcontext():
        holder.containerd.remove_all()
    eventually("the budget holds", lambda: pools.stored(holder) - own, lambda stored: stored <= 24 * MEBIBYTE)
    for each in images:
        eventually("a copy is left", lambda manifest=each.manifest: pools.state(manifest), lambda state: state.get("copies"))


def test_loss_of_a_zone(pools):
    """Without regard to zones, the one holder that stays would have half of the segments."""
    *lost, survivor = (pools.add(cluster={"retain": "1GiB", "zone": zone}) for zone in "aaab")
    image = pools.app(mebibytes=64)
    pools.retain(pools.add(), image.reference)
    pools.night(*lost)
    # Until then, all three trackers of the image can be among the lost nodes.
    eventually("the loss is noticed", lambda: {peer["state"] for peer in survivor.request("/v1/peers")["peers"]},
               lambda states: states <= {"self", "dead"})
    pools.check_morning(image)


def test_flood_spares_a_shared_layer(pools):
    """The base was last used by the flood's oldest build."""
    _, worker, base = pools.add_holders(1, "64MiB"), pools.add(), pools.layer(12 * MEBIBYTE)
    quiet = pools.image("quiet", base, pools.layer())
    builds = [pools.image("busy", layer) for layer in (base, *(pools.layer(12 * MEBIBYTE) for _ in range(5)))]
    for each in (quiet, *builds):
        pools.retain(worker, each.reference)
        time.sleep(1)
    pools.night()
    pools.check_morning(quiet)


def test_flood_of_builds(pools):
    """The budget fits four of these images. The oldest of all stays, since it is the only one of its repository."""
    (holder,), worker = pools.add_holders(1, "64MiB"), pools.add()
    quiet, *builds = (pools.image(name, pools.layer(12 * MEBIBYTE)) for name in ["quiet"] + ["busy"] * 6)
    for each in (quiet, *builds):
        pools.retain(worker, each.reference)
        assert (stored := pools.stored(holder)) <= 64 * MEBIBYTE, f"{stored} bytes after {each.reference}"
        # Uses are ordered by whole seconds.
        time.sleep(1)
    pools.await_state(builds[0].manifest, 0, "no_space", worker)
    blobs = [blob for found in holder.images().values() for blob in found["blobs"]]
    equal([blob for blob in blobs if 0 < blob["residentBytes"] < 12 * MEBIBYTE], [])

    pools.check_not_retainable(worker, pools.image("huge", pools.layer(80 * MEBIBYTE)).reference, "no room")
    pools.night()
    for each in (quiet, builds[-1]):
        pools.check_morning(each)


def test_no_disk_pressure(pools):
    """The budget has room, but the disk has less free space than the holder must leave."""
    (holder,) = pools.add_holders(1, quota={"minFree": 50})
    with (pools.fleet.directory / "filler").open("wb") as filler:
        usage = shutil.disk_usage(pools.fleet.directory)
        os.posix_fallocate(filler.fileno(), 0, usage.free - usage.total * 45 // 100)
    pools.check_not_retainable(pools.add(), pools.app().reference, "no room")
    equal(pools.stored(holder), 0)
