"""A tenant has a private image's manifest and config, as any SBOM contains them. containerd alone gives it no layer."""

import base64
import contextlib
import dataclasses
import json

import pytest
import rig
from fleet.scene import MEBIBYTE, equal
from rig.memory_registry import LOGIN, Handler, MemoryRegistry, digest
from tenants.test_sources import OpenHandler

from .test_withheld import mounts_volume

VIEWER = {"username": "viewer", "password": "viewer"}
INDEX_BYTES = [f'chunkd_image_part_bytes_total{{source="{source}"' for source in ("peer", "indexer")]


class ViewerHandler(Handler):
    """VIEWER may read manifests and configs."""

    def is_authorized(self, repository):
        if self.headers["Authorization"] != "Basic " + base64.b64encode(b"viewer:viewer").decode():
            return super().is_authorized(repository)
        _, kind, name = self.target()
        return kind != "blobs" or self.server.content[repository].get(name, b"{").startswith(b"{")


def victims(pools, builder):
    """An OCI image whose largest layer is a public base, and a native image with the same files."""
    content, host = pools.registry.content, pools.registry.host
    image = pools.image("private/victim", pools.layer(MEBIBYTE), pools.layer())
    source = pools.image("source", *image.layers)
    builder.control("image", "build", source.reference, f"{host}/built:native", "--plain-http")
    content[image.repository] |= content.pop("built")
    manifest = content[image.repository]["native"]
    return [image, dataclasses.replace(image, reference=f"{host}/{image.repository}:native", tag="native", manifest=digest(manifest),
                                       config=json.loads(manifest)["config"]["digest"])]


def attacks(pools, mirror, image):
    """Prepares each, and yields its reference and login."""
    content = pools.registry.content[image.repository]
    documents = {name: content[name] for name in (image.tag, image.manifest, image.config)}
    layers = json.loads(documents[image.tag])["layers"]
    pools.other_registry.content["private/copy"] = documents | {layer["digest"]: bytes(layer["size"]) for layer in layers}
    yield f"{pools.other_registry.host}/private/copy:{image.tag}", LOGIN
    yield image.reference, VIEWER
    base = max(layers, key=lambda layer: layer["size"])["digest"]
    mirror.content[image.repository] = documents | {base: content[base]}
    yield image.reference, None
    del mirror.content[image.repository]


def run(pools, node, image):
    node.containerd.pull(image)
    with node.containerd.container(image) as container:
        pools.check_files(container.root, image)


def is_pulled(node, reference, login):
    with contextlib.suppress(rig.Failed):
        return bool(node.containerd.cri("Image", "PullImage", image={"image": reference}, **({"auth": login} if login else {})))
    return False


@pytest.mark.parametrize("supplier", ["peer", *(pytest.param(kind, marks=pytest.mark.long) for kind in ("holder", "trusted holder"))])
def test_manifest_and_config_open_nothing(pools, supplier):
    pools.registry.RequestHandlerClass = ViewerHandler
    pools.fleet.cluster_settings["trustHolders"] = supplier == "trusted holder"
    with MemoryRegistry(OpenHandler) as mirror:
        pools.fleet.mirrors[pools.registry] = mirror
        holders = [] if supplier == "peer" else pools.add_holders(1, **({"registries": pools.login()} if supplier == "holder" else {}))
        owner, tenant = pools.add(), pools.add()
        images = victims(pools, owner)
        for image in images:
            run(pools, owner, image)
        owner.await_attestations(images[0])
        if holders:
            for image in images:
                pools.await_state(image.manifest, 1)
            pools.fleet.remove(owner)
        # It must keep its keys, since a trusted holder or a peer has no credentials to derive them again.
        pools.fleet.restart(*holders or [owner])
        for node in (tenant, *holders):
            # The agent then has the owner's credentials for the repository.
            node.containerd.pull(pools.image("private/victim", pools.layer()))
        for image in images:
            for reference, login in attacks(pools, mirror, image):
                before = [tenant.metric(name) for name in INDEX_BYTES]
                for node in (tenant, *holders):
                    assert not is_pulled(node, reference, login), f"{node.name} has pulled {reference} as {login}"
                    assert not mounts_volume(node, reference, credentials=login or {}), f"{node.name} has mounted {reference} as {login}"
                # The open mirror gives anyone the base, and so its index.
                if login or image.tag == "native":
                    equal([tenant.metric(name) for name in INDEX_BYTES], before)
        assert not list((tenant.state / "gate/layers").glob(images[0].layers[1].diff_id.removeprefix("sha256:")))

        tenant.containerd.remove_all()
        pools.registry.sent.clear()
        for image in images:
            run(pools, tenant, image)
        # The owner gets both images from the cluster.
        assert sum(pools.registry.sent.values()) < MEBIBYTE / 2, pools.registry.sent


@pytest.mark.long
def test_keys_of_an_earlier_release(pools):
    """It has stored none for its images. That of an OCI image follows from its layers' keys, and a native one takes samples."""
    owner, other = pools.add(registries=pools.login()), pools.add()
    images = victims(pools, owner)
    for image in images:
        run(pools, owner, image)
    owner.await_attestations(images[0])
    keys = {path: path.read_text() for path in (owner.state / "agent/content").glob("*.key")}
    equal(len(keys), 2)
    with owner.agent_stopped():
        for path in keys:
            path.unlink()
    pools.fleet.await_members()
    rig.until(60, "it has the keys again", lambda: all(path.exists() and path.read_text() == key for path, key in keys.items()))
    pools.registry.sent.clear()
    run(pools, other, images[1])
    assert sum(pools.registry.sent.values()) < MEBIBYTE / 2, pools.registry.sent
