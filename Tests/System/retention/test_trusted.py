"""Holders without credentials retain private images, and neither a layer, a registry nor the standby agent gets in the way."""

import dataclasses
import json
import threading

import pytest
import rig
from fleet.scene import MEBIBYTE, equal
from fleet.test_access import forge
from models.support import TOKEN, WEIGHTS
from rig.container_host import index
from rig.memory_registry import LOGIN, Handler, MemoryRegistry, digest
from tenants.test_sources import OpenHandler
from test_registry_outages import from_mirror, plant

from .pools import eventually
from .test_requests import check_model, publish
from .test_withheld import check_refused, mounts_volume, status

pytestmark = pytest.mark.long
# From Sources/Node/RegistryClient/Access/VisibilityFile.swift.
MAX_VERDICTS = 2048


def trust(pools):
    """For the nodes that are added from now on."""
    pools.fleet.cluster_settings["trustHolders"] = True


def retention_check(node):
    return next((row for row in node.request("/v1/doctor")["checks"] if row["name"] == "retention"), None)


def check_no_access(pools, node, image):
    """A tenant knows all digests, and the sample of the secret layer."""
    secret = image.layers[0]
    sample_only = bytes(len(secret.blob) - 4096) + secret.blob[-4096:]
    forged = [forge(pools, registry, "thief", secret, content)
              for registry, content in ((pools.other_registry, sample_only), (pools.registry, None))]
    for thief in forged:
        pools.check_refused(node, thief)
    for reference in (image.reference, pools.by_digest(image).reference):
        check_refused(node, reference)
    return forged


def test_private_image_with_the_pods_secret(pools):
    """It outlasts a restart, and reaches a new holder while the registry serves nothing of it."""
    trust(pools)
    (first,), worker = pools.add_holders(1), pools.add()
    stranger = pools.add(is_certified=False, cluster={"retain": "1GiB"})
    image = pools.image("private/serve", pools.layer(10 * MEBIBYTE), pools.layer_without_data(), pools.layer())
    pools.run(worker, image)
    pools.await_state(image.manifest, 1, node=first)
    equal((retention_check(first), retention_check(worker), stranger.images()), (None, None, {}))
    pools.night(stranger)
    content = pools.registry.content.pop(image.repository)
    pools.fleet.restart(first)
    (second,) = pools.add_holders(1)
    pools.await_state(image.manifest, node=second)
    pools.registry.content[image.repository] = content
    pools.night(first)
    pools.fleet.restart(second)
    tenant = pools.add()
    assert "serve" not in str(pools.view(tenant)), "the image has become public"
    check_no_access(pools, tenant, image)
    pools.check_morning(image)


def displace_verdicts(pools, node):
    """A tenant requests as many public manifests as the node has verdicts."""
    image = pools.app("filler", 1)
    content = pools.registry.content[image.repository]
    for number in range(MAX_VERDICTS):
        manifest = json.dumps(json.loads(content[image.manifest]) | {"annotations": {"number": str(number)}}).encode()
        content[digest(manifest)] = manifest
        path = f"/v2/{image.repository}/manifests/{digest(manifest)}?ns={pools.registry.host}"
        equal(status(node.settings["mirror"]["listen"], path), 200)


@pytest.mark.parametrize("is_early", [False, True])
def test_forged_public_record(pools, is_early):
    """An early record reaches the holder before the image. A late one comes when it has forgotten that the image is private."""
    trust(pools)
    (holder,), worker, forger = pools.add_holders(1), pools.add(), pools.add()
    image = pools.app("private/victim", 1)
    pinned = pools.by_digest(image)
    record = {pinned.reference: pools.registry.content[image.repository][image.manifest]}
    if is_early:
        plant(forger, record)
        with pools.registry.down():
            assert from_mirror(holder, image, "manifests", image.manifest)
    pools.run(worker, image)
    pools.await_state(image.manifest, 1)
    pools.fleet.remove(worker)
    if not is_early:
        displace_verdicts(pools, holder)
    # The registry's refusal of the worker's anonymous request has removed any earlier one.
    plant(forger, record)
    with pools.registry.down():
        assert from_mirror(holder, image, "manifests", image.manifest) is None, "the holder believes the record"
        for node in (holder, forger):
            check_refused(node, pinned.reference)
        assert not any(from_mirror(holder, image, "blobs", layer.digest) for layer in image.layers)
        assert "victim" not in str(pools.view(forger)), "the image has become public"
    pools.check_morning(image)


def test_builds_with_common_layers(pools):
    """The holder has those from another repository, so the worker has to prove them."""
    trust(pools)
    (holder,), worker, base = pools.add_holders(1), pools.add(), (pools.layer(MEBIBYTE), pools.layer_without_data())
    images = [pools.image(repository, *base, pools.layer(MEBIBYTE)) for repository in ("private/one", "private/two")]
    for image in images:
        pools.run(worker, image)
        pools.await_state(image.manifest, 1)
    equal(set(holder.images()), {image.manifest for image in images})
    pools.night()
    pools.check_morning(images[1])


def test_pod_on_a_holder_shares_the_base_of_a_withheld_image(pools):
    """Any other node would get the base from the holder, with the key from its own repository."""
    trust(pools)
    (holder,), base = pools.add_holders(1), pools.layer(4 * MEBIBYTE)
    pools.run(pools.add(), retained := pools.image("private/one", base, pools.layer()))
    pools.await_state(retained.manifest, 1)
    pools.registry.sent.clear()
    pools.run(holder, pools.image("two", base, pools.layer()))
    pools.check_not_downloaded(base)


@pytest.mark.parametrize("trusting", ["neither", "holder", "worker"])
def test_doctor_names_what_is_not_retained(pools, trusting):
    holder = pools.add(cluster={"retain": "1GiB"} | ({"trustHolders": True} if trusting == "holder" else {}))
    worker, image = pools.add(cluster={"trustHolders": True} if trusting == "worker" else {}), pools.app("private/serve", 1)
    pools.run(worker, image)
    for node in (worker, holder):
        row = eventually("doctor warns", lambda node=node: retention_check(node), bool)
        assert row["status"] == "warn" and image.reference in row["found"] and "trustHolders" in row["advice"], row
    eventually("the alert's series", lambda: worker.metric('chunkd_retention_images{copies="0",reason="unauthorized"}'), bool)
    equal(holder.images(), {})


def test_trust_is_withdrawn(pools):
    trust(pools)
    (holder,), image = pools.add_holders(1), pools.app("private/serve", 1)
    pools.run(pools.add(), image)
    pools.await_state(image.manifest, 1)
    del holder.settings["cluster"]["trustHolders"]
    pools.fleet.restart(holder)
    eventually("the image goes", holder.images, lambda found: not found)


def entrusted(pools, mirror):
    """A holder, and a private image that it only retains. A mirror gives its manifest to anyone."""
    trust(pools)
    pools.fleet.mirrors[pools.registry] = mirror
    (holder,), image = pools.add_holders(1), pools.app("private/victim", 1)
    pools.run(pools.add(), image)
    pools.await_state(image.manifest, 1)
    pools.night()
    mirror.content[image.repository] = {
        name: pools.registry.content[image.repository][name] for name in (image.tag, image.manifest, image.config)}
    return holder, image


def check_pod_with_secret(pools, holder, image):
    pools.registry.sent.clear()
    holder.containerd.pull(image)
    with holder.containerd.container(image) as container:
        pools.check_files(container.root, image)
    pools.check_not_downloaded(*image.layers, nodes=2)


def test_pods_on_a_trusted_holder(pools):
    with MemoryRegistry(OpenHandler) as mirror:
        holder, image = entrusted(pools, mirror)
        check_no_access(pools, holder, image)
        assert not mounts_volume(holder, image.reference)
        path = f"/v2/{image.repository}/blobs/{image.layers[0].digest}?ns={pools.registry.host}"
        assert status(holder.settings["mirror"]["listen"], path) >= 400
        with pools.standby(holder):
            check_no_access(pools, holder, image)
        with holder.agent_stopped():
            check_no_access(pools, holder, image)
        pools.fleet.restart(holder)
        check_pod_with_secret(pools, holder, image)


def test_refused_pull_leaves_nothing_for_a_forged_image(pools):
    """The tenant's node has seen the manifest, with which peers would give it the index."""
    with MemoryRegistry(OpenHandler) as mirror:
        _, image = entrusted(pools, mirror)
        tenant = pools.add()
        for thief in check_no_access(pools, tenant, image):
            pools.check_refused(tenant, thief)


def test_withheld_layer_is_left_out_of_the_index_for_peers(pools):
    """A tenant's index lists it. Peers with the tenant's manifest could otherwise get its gzip windows."""
    with MemoryRegistry(OpenHandler) as mirror:
        holder, victim = entrusted(pools, mirror)
        secret, own = victim.layers[0], pools.layer()
        image, seen = index(pools.image("thief", own, secret, registry=pools.other_registry)), []
        del pools.other_registry.content["thief"][secret.digest]
        kept = holder.state / f"agent/content/{image.manifest.removeprefix('sha256:')}.lazy"
        with pools.other_registry.observing(lambda _: seen.append(kept.read_text()) if kept.exists() else None):
            pools.check_refused(holder, image)
        assert seen and all(own.diff_id in text and secret.diff_id not in text for text in seen), seen


def test_rollback_of_a_trusted_holder(pools, previous):
    """It also has a subset of another private image."""
    with MemoryRegistry(OpenHandler) as mirror:
        holder, image = entrusted(pools, mirror)
        other = on_unpacked_base(pools, "private/other")
        pools.night()
        stored = set(holder.images())
        holder.power_off()
        holder.programs = previous
        del holder.arguments
        holder.power_on()
        equal(set(holder.images()), stored)
        tenant = pools.add()
        for node in (holder, tenant):
            check_no_access(pools, node, image)
            pools.check_refused(node, forge(pools, pools.other_registry, "thief", other.layers[1], None))
        assert "private/" not in str(pools.view(tenant)), "an image has become public"
        with holder.agent_stopped():
            check_no_access(pools, holder, image)
        pools.fleet.restart(holder)
        pools.check_morning(image)
        check_pod_with_secret(pools, holder, image)


def test_private_native_image(pools):
    trust(pools)
    (holder,), worker, source = pools.add_holders(1), pools.add(), pools.app("source", 2)
    worker.control("image", "build", source.reference, f"{pools.registry.host}/built:{source.tag}", "--plain-http")
    content = pools.registry.content["private/built"] = pools.registry.content.pop("built")
    image = dataclasses.replace(source, reference=f"{pools.registry.host}/private/built:{source.tag}", repository="private/built",
                                manifest=digest(content[source.tag]))
    assert mounts_volume(worker, image.reference, credentials=LOGIN)
    pools.await_state(image.manifest, 1)
    pools.night()
    check_refused(holder, image.reference)
    node, blob = pools.add(), max(json.loads(content[source.tag])["layers"], key=lambda layer: layer["size"])
    pools.registry.sent.clear()
    node.containerd.pull(image)
    with node.containerd.container(image) as container:
        pools.check_files(container.root, image)
    assert pools.registry.sent[blob["digest"]] < blob["size"] / 10


def test_gated_model_without_a_token_on_holders(pools):
    trust(pools)
    port, hub = rig.free_port(), {"tokenFile": pools.file("token", TOKEN)}
    (first,), (reference, files) = pools.add_holders(1), publish(pools, 12, "gated")
    manifest = pools.retain(pools.add(hub=hub), reference)["download"]["manifestDigest"]
    pools.night()
    (second,) = pools.add_holders(1, hub={"listen": f"127.0.0.1:{port}"})
    pools.await_state(manifest, node=second)
    pools.night(first)
    pools.fleet.restart(second)
    assert not mounts_volume(second, reference)
    equal(status(f"127.0.0.1:{port}", f"/test/model/resolve/main/{WEIGHTS}"), 401)
    check_model(pools, reference, files, hub=hub)


def test_public_image_that_was_described_as_private(pools):
    """A configured password makes it private for the first worker. The registry decides once another one disagrees."""
    trust(pools)
    (holder,), image = pools.add_holders(1), pools.app(mebibytes=2)
    pools.retain(pools.add(registries=pools.login()), image.reference)
    pools.night()
    worker, ledger = pools.add(), holder.state / "agent/retention.json"
    pools.retain(worker, image.reference)
    eventually("it is public", lambda: [row.get("isPublic") for row in json.loads(ledger.read_text())["images"]], [True].__eq__)
    pools.retain(worker, image.reference)
    pools.night()
    pools.check_morning(image)


def on_unpacked_base(pools, repository):
    """A retained image whose lowest layer containerd had unpacked on the worker, for a DaemonSet."""
    worker, base = pools.add(), pools.layer(MEBIBYTE)
    with worker.agent_stopped():
        worker.containerd.pull(pools.image("device-plugin", base, pools.layer()))
    pools.fleet.await_members()
    image = pools.image(repository, base, pools.layer(10 * MEBIBYTE), pools.layer())
    pools.run(worker, image)
    pools.await_state(image.manifest, 1, node=worker, seconds=60)
    return image


@pytest.mark.parametrize("repository", ["serve", "private/serve"])
def test_layer_without_an_index_costs_only_itself(pools, repository):
    """The other layers outlast a restart and reach a new holder. Once the layer has an index, the whole image replaces them."""
    if repository.startswith("private/"):
        trust(pools)
    (first,) = pools.add_holders(1)
    image = on_unpacked_base(pools, repository)
    pools.night()
    pools.fleet.restart(first)
    (second,) = pools.add_holders(1)
    eventually("the new holder has them", lambda: pools.stored(second), lambda size: size == pools.stored(first) > 10 * MEBIBYTE)
    pools.night(first)
    pools.fleet.restart(second)
    node = pools.add()
    pools.registry.sent.clear()
    equal(pools.run(node, image)[1:], ["lazy"] * 2)
    pools.check_not_downloaded(*image.layers[1:], nodes=2)
    eventually("only the whole image is left", lambda: list(second.images()), [image.manifest].__eq__)
    pools.await_state(image.manifest, 1, node=node)


def test_hanging_registry_stops_no_other(pools):
    """Its images, each of another repository, outnumber the holder's attempts."""
    worker, slow = pools.add(), pools.other_registry
    for number in range(9):
        worker.containerd.pull(image := pools.image(f"tool{number}", pools.layer_without_data(), pools.layer(), registry=slow))
    worker.await_attestations(image)
    waiting, released = set(), threading.Event()

    class Hanging(Handler):
        def do_GET(self):
            waiting.add(self.target()[0])
            while not released.wait(1):
                self.wfile.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            self.close_connection = True

        do_HEAD = do_GET

    slow.RequestHandlerClass = Hanging
    try:
        pools.add_holders(1)
        eventually("the holder's attempts hang", lambda: waiting - {""}, lambda found: len(found) >= 7)
        pools.run(worker, image := pools.app(mebibytes=2))
        pools.await_state(image.manifest, 1, node=worker)
    finally:
        released.set()


def test_standby_agent_keeps_the_share(pools):
    (holder,), image = pools.add_holders(1), pools.app(mebibytes=4)
    pools.run(holder, image)
    pools.await_state(image.manifest, 1)
    with pools.standby(holder):
        holder.containerd.remove_all()
        eventually("containerd has released it", holder.images, lambda found: not any(row["mounted"] for row in found.values()))
        equal(list(holder.images()), [image.manifest])
    pools.night()
    pools.check_morning(image)
