"""What containerd's unpacker does differently from release to release. Newer ones need CHUNKD_CONTAINERD."""

import json
import subprocess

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


@pytest.mark.healthy
def test_two_compressions_cost_one_copy(scene, host):
    gzip, zstd = in_two_compressions(scene, [scene.base(), scene.layer("data", 2 * MEBIBYTE)])
    large = [gzip.layers[1], zstd.layers[1]]
    before = scene.sent(*large)
    host.containerd.pull(gzip)
    scene.check_start(host, gzip)
    host.await_complete(gzip)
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
        pull = ["ctr", "-a", host.containerd.socket, "-n", "k8s.io", "images", "pull", "--local", "--plain-http", "--snapshotter", "chunkd",
                app.reference]
        with scene.registry.holding(data):
            first = subprocess.run(pull, capture_output=True, text=True, check=False, timeout=cri.TIMEOUT)
        assert first.returncode != 0 and "lost layers" in first.stderr, first.stderr
        scene.check_start(host, base)
        subprocess.run(pull, capture_output=True, check=True, timeout=cri.TIMEOUT)
        scene.check_start(host, app)
