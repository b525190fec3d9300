"""A full budget keeps what would be lost, and a refusal changes nothing."""

import json
import os
import shutil
import time

import pytest
from fleet.scene import MEBIBYTE, equal

from .pools import RECEIVED, eventually

pytestmark = pytest.mark.long
# Time in which holders would notice a change and act on it.
SETTLING = 15


def retained(pools, node, name, mebibytes):
    image = pools.image(name, pools.layer(mebibytes * MEBIBYTE), pools.layer())
    pools.run(node, image)
    eventually(f"{name} is retained", lambda: pools.state(image.manifest), lambda state: state.get("copies"))
    return image


def test_last_copy_outranks_images_of_a_node_that_stays(pools):
    """The budget fits two of the images. The pool's is not the one that was used last."""
    _, stable, worker = pools.add_holders(1, "52MiB"), pools.add(), pools.add()
    retained(pools, stable, "migration", 18)
    served = retained(pools, worker, "serve", 18)
    pools.fleet.remove(worker)
    time.sleep(SETTLING)
    for name in ("report", "backup"):
        retained(pools, stable, name, 18)
    equal(pools.state(served.manifest).get("copies"), 1)
    pools.night()
    pools.check_morning(served)


def test_only_a_container_renews_an_image(pools):
    """Both images stay in containerd. The older one runs again, which needs no pull."""
    (holder,), worker = pools.add_holders(1), pools.add()
    images = [retained(pools, worker, name, 1) for name in ("runs", "idles")]

    def last_uses():
        offers = json.loads((holder.state / "agent/retention.json").read_text())["images"]
        return [next(offer["lastUsed"] for offer in offers if offer["manifest"] == image.manifest) for image in images]

    time.sleep(5)
    before = last_uses()
    with worker.containerd.container(images[0]):
        after = eventually("the container counts as use", last_uses, lambda found: found[0] > max(before), 30)
    equal(after[1], before[1])


def test_refused_image_evicts_nothing(pools):
    """Each of its layers would fit."""
    (holder,), worker = pools.add_holders(1, "64MiB"), pools.add()
    small = [retained(pools, worker, f"{name}/app", 10) for name in ("one", "two")]
    pools.night()
    before = pools.stored(holder)
    huge = pools.image("three/huge", *(pools.layer(16 * MEBIBYTE) for _ in range(6)))
    pools.check_not_retainable(pools.add(), huge.reference, "no room")
    pools.night()
    equal([pools.state(image.manifest).get("copies") for image in small], [1, 1])
    eventually("nothing of the refused image stays", lambda: pools.stored(holder), lambda stored: stored == before)
    pools.check_morning(small[0])


def test_second_copies_make_room(pools):
    """An image has 21 MiB with its BusyBox. The budgets fit one copy of three, and the first two get some second copies."""
    pools.add_holders(3, "30MiB")
    images = []
    for number in range(3):
        images.append(retained(pools, pools.add(), f"app-{number}", 17))
        pools.night()
    for image in images:
        pools.check_morning(image)


def test_disk_at_the_kubelets_threshold_is_explained(pools):
    (holder,) = pools.add_holders(1)

    def warnings():
        return [row for row in holder.request("/v1/doctor")["checks"] if row["name"] == "retention space"]

    equal(warnings(), [])
    with (pools.fleet.directory / "filler").open("wb") as filler:
        usage = shutil.disk_usage(pools.fleet.directory)
        os.posix_fallocate(filler.fileno(), 0, usage.free - usage.total * 17 // 100)
    (row,) = eventually("doctor warns", warnings, bool)
    assert row["status"] == "warn" and "imageGCHighThresholdPercent" in row["advice"], row
    (pools.fleet.directory / "filler").unlink()
    eventually("the warning ends", warnings, lambda found: not found)


def test_full_budget_during_a_rollback(pools, previous):
    """The budgets fit one copy of each image. The holders of both releases must come to rest on the same choice."""
    holders = [pools.add(previous, cluster={"retain": "32MiB"}), *pools.add_holders(1, "32MiB")]
    worker = pools.add(previous)
    images = [retained(pools, worker, f"app-{number}", 10) for number in range(4)]
    pools.await_state(images[-1].manifest, 1)
    time.sleep(SETTLING)
    before = sum(holder.metric(RECEIVED) for holder in holders)
    time.sleep(2 * SETTLING)
    assert (moved := sum(holder.metric(RECEIVED) for holder in holders) - before) < MEBIBYTE, f"{moved} bytes were moved"
    pools.night()
    pools.check_morning(images[-1])
