"""`chunkctl explain` takes the digests that Kubernetes shows for a pod: those of the image's index and its config."""

import json

import pytest
import rig
from rig.memory_registry import OCI, digest

from .scene import equal


def wrap_in_index(registry, image, note=""):
    """Points the image's tag at a new image index. Returns the pod's `imageID`."""
    content = registry.content[image.repository]
    own = {"mediaType": OCI + "manifest.v1+json", "digest": image.manifest, "size": len(content[image.manifest]),
           "platform": {"os": "linux", "architecture": json.loads(content[image.config])["architecture"]}}
    other = own | {"digest": digest(b"other"), "platform": {"os": "linux", "architecture": "s390x"}}
    index = json.dumps({"schemaVersion": 2, "mediaType": OCI + "index.v1+json", "manifests": [other, own], "annotations": {"note": note}})
    content[image.tag] = content[digest(index.encode())] = index.encode()
    return f"{registry.host}/{image.repository}@{digest(index.encode())}"


def check_names(node, image, *names):
    wanted = node.control("explain", image.reference)
    for name in names:
        found = node.control("explain", name)
        equal((found["kind"], found.get("pull")), ("image", wanted.get("pull")))
        equal([blob["blob"] for blob in found["blobs"]], [blob["blob"] for blob in wanted["blobs"]])


def test_id_after_a_restart(scene):
    node, image = scene.nodes[0], scene.image("private/platforms", scene.layer())
    name = wrap_in_index(scene.registry, image)
    scene.seed(node, image, is_indexed=False)
    del scene.registry.content[image.repository][name.split("@")[1]]
    check_names(node, image, name, name.split("@")[1], image.config)


@pytest.mark.healthy
@pytest.mark.parametrize("repository", ["platforms", "unpacked/platforms"])
def test_id_of_a_recent_pull(scene, repository):
    node, image = scene.nodes[0], scene.image(repository, scene.layer())
    name = wrap_in_index(scene.registry, image)
    node.containerd.pull(image)
    check_names(node, image, name, name.split("@")[1], scene.by_digest(image).reference)
    check_names(node, image, wrap_in_index(scene.registry, image, "the mirror has not seen this one"))
    with pytest.raises(rig.Failed, match="not on this node"):
        node.control("explain", wrap_in_index(scene.registry, scene.image(repository, scene.layer())))
