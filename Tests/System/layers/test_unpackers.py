"""What containerd's unpacker does differently from release to release. Newer ones need CHUNKD_CONTAINERD."""

import json

import grpc
import pytest
from rig import cri
from rig.container_host import index
from rig.memory_registry import OCI, digest

from .scene import MEBIBYTE


def in_two_compressions(scene, layers):
    """As `podman manifest push --add-compression zstd` publishes it: two manifests for one platform, with one config."""
    images, entries = [], []
    for variant, annotations in (layers, {}), ([layer.as_zstd() for layer in layers], {"io.github.containers.compression.zstd": "true"}):
        image = index(scene.registry.push("compressions:1", variant))
        content = scene.registry.content[image.repository]
        platform = {key: json.loads(content[image.config])[key] for key in ("architecture", "os")}
        images.append(image)
        entries.append({"mediaType": OCI + "manifest.v1+json", "digest": image.manifest, "size": len(content[image.manifest]),
                        "platform": platform, "annotations": annotations})
    document = json.dumps({"schemaVersion": 2, "mediaType": OCI + "index.v1+json", "manifests": entries}).encode()
    content |= {image.tag: document, digest(document): document}
    return images


def prepare_top_layer(containerd, image):
    """As the unpacker of an import does: with a lease, and without the CRI's labels."""
    containerd.call("/containerd.services.leases.v1.Leases/Create", cri.messages()["Name"](name="unpacker"))
    request = cri.messages()["PrepareRequest"](snapshotter="chunkd", key=f"extract-1-AbC_ {image.chains[-1]}", parent=image.chains[-2],
                                               labels={"containerd.io/snapshot.ref": image.chains[-1]})
    containerd.channel.unary_unary("/containerd.services.snapshots.v1.Snapshots/Prepare")(
        request.SerializeToString(), timeout=cri.TIMEOUT, metadata=[("containerd-namespace", "k8s.io"), ("containerd-lease", "unpacker")])


@pytest.mark.healthy
def test_two_compressions_cost_one_copy(scene, host):
    gzip, zstd = in_two_compressions(scene, [scene.base(), scene.layer("data", 2 * MEBIBYTE)])
    large = [gzip.layers[1], zstd.layers[1]]
    before = scene.sent(*large)
    host.containerd.pull(gzip)
    scene.check_start(host, gzip)
    # containerd 2.1's transfer service takes either.
    taken = [image for image in (gzip, zstd) if image.manifest in host.images()]
    assert taken
    for image in taken:
        host.await_complete(image)
    content = host.containerd.directory / "root/io.containerd.content.v1.content/blobs"
    assert not [layer.digest for layer in [*gzip.layers, *zstd.layers] if (content / layer.digest.replace(":", "/")).exists()]
    assert scene.sent(*large) - before < 1.5 * len(large[0].blob)


@pytest.mark.long
def test_unpack_above_a_lost_layer(scene, use_host):
    """containerd 2.4 commits a snapshot without unpacking into it if its mount is read-only."""
    data = scene.layer("data", 2 * MEBIBYTE)
    base = scene.image(scene.base(), data, is_indexed=True)
    app = scene.image(*base.layers, scene.layer("top"))
    with use_host("lost layer") as host:
        host.containerd.pull(base)
        host.await_complete(base)
        host.power_off()
        (path,) = (path for path in host.state.glob("gate/blobs/*/data") if scene.files[data]["data"][:100] in path.read_bytes())
        path.unlink()
        (host.state / "gate/layers" / data.diff_id.removeprefix("sha256:")).rename(host.directory / "lost-layer")
        host.power_on()
        with scene.registry.holding(data), pytest.raises(grpc.RpcError, match="lost layers"):
            prepare_top_layer(host.containerd, app)
        scene.check_start(host, base)
        host.containerd.pull(app)
        scene.check_start(host, app)
