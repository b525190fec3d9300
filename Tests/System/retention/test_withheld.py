"""A holder's tenants get no retained private data that another node would refuse them."""

import dataclasses
import http.client
import json
from contextlib import closing

import pytest
import rig
from fleet.scene import equal
from models.support import TOKEN, WEIGHTS
from rig.container_host import index
from rig.memory_registry import LOGIN, Layer, MemoryRegistry, digest
from tenants.test_sources import OpenHandler

from .pools import PATIENCE, eventually
from .test_requests import publish

pytestmark = pytest.mark.long
both_kinds = pytest.mark.parametrize("kind", ["oci", "native"])


def retained(pools, kind):
    """A holder, a private image that it only retains, and that image's manifest and config by name."""
    (holder,), worker = pools.add_holders(1, registries=pools.login()), pools.add(registries=pools.login())
    image, content = pools.app("source" if kind == "native" else "private/victim", 1), pools.registry.content
    if kind == "native":
        worker.control("image", "build", image.reference, f"{pools.registry.host}/built:{image.tag}", "--plain-http")
        content["private/victim"] = content.pop("built")
        manifest = content["private/victim"][image.tag]
        image = dataclasses.replace(image, reference=f"{pools.registry.host}/private/victim:{image.tag}", repository="private/victim",
                                    manifest=digest(manifest), config=json.loads(manifest)["config"]["digest"])
    pools.retain(worker, image.reference)
    pools.night()
    return holder, image, {name: content[image.repository][name] for name in (image.tag, image.manifest, image.config)}


def check_refused(node, reference):
    with pytest.raises(rig.Failed):
        node.containerd.cri("Image", "PullImage", image={"image": reference})


def mounts_volume(node, reference, **request):
    body = json.dumps({"reference": reference} | request)
    return "mountPath" in rig.run("curl", "-sS", "--unix-socket", node.sockets / "control.sock", "--json", body, "http://chunkd/v1/volumes")


def status(address, path, **headers):
    with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status


@both_kinds
def test_manifest_from_an_open_mirror(pools, kind):
    """Only a pod with the secret gets the image, and needs no layer from the registry."""
    with MemoryRegistry(OpenHandler) as mirror:
        pools.fleet.mirrors[pools.registry] = mirror
        holder, image, documents = retained(pools, kind)
        mirror.content[image.repository] = documents
        check_refused(pools.add(registries=pools.login()), image.reference)
        check_refused(holder, image.reference)
        with holder.agent_stopped():
            check_refused(holder, image.reference)
        pools.fleet.restart(holder)
        check_refused(holder, image.reference)

        pools.registry.sent.clear()
        holder.containerd.pull(image)
        with holder.containerd.container(image) as container:
            pools.check_files(container.root, image)
        if kind == "oci":
            pools.check_not_downloaded(*image.layers, nodes=2)
        holder.containerd.remove_all()
        marker = holder.state / "gate/images" / image.manifest.removeprefix("sha256:") / "withheld"
        eventually("it is only retained again", marker.exists, bool)
        check_refused(holder, image.reference)


@both_kinds
def test_manifest_in_another_repository(pools, kind):
    """A copy, or another manifest with its layers. The repository has zeros in place of the largest one."""
    holder, image, documents = retained(pools, kind)
    manifest = json.loads(documents[image.tag])
    other = json.dumps(manifest, indent=3).encode()
    secret = max(manifest["layers"], key=lambda layer: layer["size"])
    pools.other_registry.content["thief"] = pools.registry.content[image.repository] | {
        digest(other): other, secret["digest"]: bytes(secret["size"])}

    def check():
        for name in (image.manifest, digest(other)):
            reference = f"{pools.other_registry.host}/thief@{name}"
            assert not mounts_volume(holder, reference)
            check_refused(holder, reference)
        assert not mounts_volume(holder, image.reference)
        path = f"/v2/{image.repository}/blobs/{secret['digest']}?ns={pools.registry.host}"
        assert status(holder.settings["mirror"]["listen"], path) >= 400

    check()
    del holder.settings["cluster"]["retain"]
    pools.fleet.restart(holder)
    assert image.manifest in holder.images()
    check()
    assert mounts_volume(holder, image.reference, credentials=LOGIN)


def test_index_of_another_build(pools):
    """The signed index of a later build names the retained image's chunks. Its copy is in a repository with zeros for the layer."""
    holder, image, _ = retained(pools, "oci")
    files = pools.files[image.layers[0].diff_id]
    secret = max(files, key=lambda name: len(files[name]) * (name != "busybox"))
    layer = Layer.of_files({secret: files[secret], "new": b"later"})
    later = index(pools.image("thief", pools.layer(), layer, registry=pools.other_registry))
    pools.other_registry.content["thief"][layer.digest] = bytes(len(layer.blob))
    holder.containerd.pull(later)
    with holder.containerd.container(later) as container, pytest.raises(OSError, match="Input/output error"):
        (container.root / secret).read_bytes()


def test_rollback_and_upgrade(pools, previous):
    """A retained private image stays withheld across a rollback and the next upgrade."""
    with MemoryRegistry(OpenHandler) as mirror:
        pools.fleet.mirrors[pools.registry] = mirror
        holder, image, documents = retained(pools, "oci")
        mirror.content[image.repository] = documents
        for programs in (previous, rig.PROGRAMS):
            holder.power_off()
            holder.programs = programs
            del holder.arguments
            holder.power_on()
            assert image.manifest in holder.images()
            check_refused(holder, image.reference)
            with holder.agent_stopped():
                check_refused(holder, image.reference)
        pools.registry.sent.clear()
        holder.containerd.pull(image)
        with holder.containerd.container(image) as container:
            pools.check_files(container.root, image)
        pools.check_not_downloaded(*image.layers, nodes=2)


def test_gated_model(pools):
    hub, port = {"tokenFile": pools.file("token", TOKEN)}, rig.free_port()
    address, path = f"127.0.0.1:{port}", f"/test/model/resolve/main/{WEIGHTS}"
    (holder,), (reference, _) = pools.add_holders(1, hub=hub | {"listen": address}), publish(pools, 2, "gated")
    pools.retain(pools.add(hub=hub), reference)
    pools.night()
    assert not mounts_volume(holder, reference)
    equal(status(address, path), 401)
    assert status(address, path, Authorization=f"Bearer {TOKEN}") < 400
    assert mounts_volume(holder, reference, credentials={"token": TOKEN})
