"""Retention gives nobody access that the registry would refuse, and no wrong bytes."""

import pytest
import rig
from fleet.scene import MEBIBYTE, equal
from fleet.test_access import forge
from rig.memory_registry import LOGIN

from .pools import eventually

pytestmark = pytest.mark.long


def test_private_image(pools):
    """Neither the pod's credentials nor those of another holder let a holder keep it."""
    (stranger,), worker, image = pools.add_holders(1), pools.add(), pools.app("private/victim", 10)
    secret = image.layers[0]
    pools.run(worker, image)
    pools.await_state(image.manifest, 0, "unauthorized", worker)
    trusted = pools.add_holders(2, registries=pools.login())
    pools.await_state(image.manifest, node=trusted[0])
    equal((pools.stored(stranger), stranger.images()), (0, {}))
    view = str(pools.view(stranger))
    assert "victim" not in view and image.manifest not in view, view

    pools.night()
    tenant = pools.add()
    with pytest.raises(rig.Failed):
        tenant.text("prefetch", pools.by_digest(image).reference)
    sample_only = bytes(len(secret.blob) - 4096) + secret.blob[-4096:]
    for registry, content in ((pools.other_registry, sample_only), (pools.registry, None)):
        pools.check_refused(tenant, forge(pools, registry, "thief", secret, content))
    assert not list((tenant.state / "gate/layers").glob(secret.diff_id.removeprefix("sha256:")))
    pools.check_morning(image)
    with pools.registry.down():
        pools.check_refused(tenant, pools.by_digest(image))


def test_secret_of_a_pod_on_the_holder(pools):
    """It admits neither the pod's image nor another one of that repository."""
    (holder,), worker = pools.add_holders(1), pools.add()
    own, other = (pools.app("private/victim", 1) for _ in range(2))
    for node, image in ((holder, own), (worker, other)):
        pools.run(node, image)
        pools.check_not_retainable(node, image.reference, "may not pull")
    holder.containerd.remove_all()
    eventually("the image goes with its pod", holder.images, lambda found: not {own.manifest, other.manifest} & set(found))


def test_member_that_declares_a_budget(pools):
    """Even with credentials, it learns nothing until it is certified."""
    member, late = pools.add_holders(2, is_certified=False, registries=pools.login())
    worker, image = pools.add(), pools.app("private/victim", 1)
    pools.run(worker, image)
    pools.await_state(image.manifest, 0, "unauthorized", worker)
    late.certify_as_holder()
    pools.await_state(image.manifest, 1, node=late)
    equal(member.images(), {})
    known = str(pools.view(member)) + (member.directory / "chunkd.log").read_text()
    assert "victim" not in known and image.manifest not in known, known


def test_missing_certification_is_explained(pools):
    def check(node):
        return next(row for row in node.request("/v1/doctor")["checks"] if row["name"] == "holder")

    first, second = pools.add_holders(2, is_certified=False, registries=pools.login())
    image = pools.app("private/app", 1)
    pools.check_not_retainable(first, image.reference, "no holder is certified")
    assert "public images only" in check(first)["found"], check(first)
    first.certify_as_holder()
    eventually("the other budget is unused", lambda: check(second), lambda row: row["status"] == "warn" and "--holder" in row["advice"])
    equal(check(first)["found"], "certified for private images")
    pools.retain(first, image.reference)


@pytest.mark.parametrize("has_secret", [False, True])
def test_public_image_despite_credentials(pools, has_secret):
    pools.add_holders(1, registries=pools.login())
    worker, image = pools.add(), pools.app(mebibytes=4)
    worker.containerd.cri("Image", "PullImage", image={"image": image.reference}, **({"auth": LOGIN} if has_secret else {}))
    pools.await_state(image.manifest, 1)
    pools.night()
    pools.check_morning(image)


@pytest.mark.parametrize("workers_log_in", [False, True])
def test_holders_follow_the_workers_visibility(pools, workers_log_in):
    """A configured password makes the image private. Either visibility outlasts a restart, and reaches a new holder."""
    login = {"registries": pools.login()}
    workers = login if workers_log_in else {}
    (first,), image = pools.add_holders(1, **login), pools.app(mebibytes=4)
    pools.retain(pools.add(**workers), image.reference)
    pools.night()
    pools.fleet.restart(first)
    pools.add_holders(1, **login)
    pools.await_state(image.manifest)
    pools.night(first)
    pools.check_morning(image, **workers)


def test_tenant_on_a_holder(pools):
    """The image has never run on the holder, so without retention its digests would give a tenant nothing there."""
    (holder,), image = pools.add_holders(1, registries=pools.login()), pools.app("private/victim", 1)
    pools.run(pools.add(), image)
    pools.await_state(image.manifest, 1)
    pools.check_refused(holder, forge(pools, pools.other_registry, "thief", image.layers[0], None))


def test_unshared_image(pools):
    """The setting of either side is enough."""
    holder = pools.add(cluster={"retain": "1GiB", "unshared": [f"{pools.registry.host}/by-holder"]})
    worker = pools.add(cluster={"unshared": [f"{pools.registry.host}/by-worker"]})
    unshared, shared = [pools.app(name, 1) for name in ("by-worker", "by-holder")], pools.app(mebibytes=1)
    for image in unshared:
        pools.run(worker, image)
        pools.check_not_retainable(worker, image.reference, "cannot retain")
    pools.await_state(unshared[0].manifest, 0, "unshared", worker)
    pools.retain(worker, shared.reference)
    equal(list(holder.images()), [shared.manifest])


def test_damaged_holder(pools):
    (holder,), image = pools.add_holders(1), pools.app(mebibytes=10)
    pools.retain(pools.add(), image.reference)
    pools.night()
    holder.await_complete(image)
    holder.power_off()
    with max(holder.state.glob("gate/blobs/*/data"), key=lambda path: path.stat().st_size).open("r+b") as blob:
        blob.seek(5 * MEBIBYTE)
        blob.write(b"damaged")
    holder.power_on()
    pools.registry.sent.clear()
    equal(pools.run(pools.add(), image), ["lazy"] * 2)
    digest = image.layers[0].digest
    assert pools.registry.sent[digest] > pools.registry.sampled[digest] + 2, "the damaged chunk did not come from the registry"
