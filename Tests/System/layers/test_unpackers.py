"""What containerd's unpacker does differently from release to release. Newer ones need CHUNKD_CONTAINERD."""

import io
import json
import tarfile

import pytest
import rig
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


def import_image(scene, containerd, image):
    """From containerd 2.0 on, the transfer service's unpacker does this, without the CRI's labels."""
    content = scene.registry.content[image.repository]
    entry = {"mediaType": OCI + "manifest.v1+json", "digest": image.manifest, "size": len(content[image.manifest]),
             "annotations": {"io.containerd.image.name": image.reference}}
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}',
             "index.json": json.dumps({"schemaVersion": 2, "manifests": [entry]}).encode()}
    files |= {"blobs/" + name.replace(":", "/"): blob for name, blob in content.items() if name != image.tag}
    with tarfile.open(scene.disk / "import.tar", "w") as archive:
        for name, blob in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(blob)
            archive.addfile(member, io.BytesIO(blob))
    rig.run("ctr", "-a", containerd.socket, "-n", "k8s.io", "images", "import", "--snapshotter", "chunkd", scene.disk / "import.tar")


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
    base = scene.image(scene.base(), data)
    app = scene.image(*base.layers, scene.layer("top"))
    with use_host("lost layer") as host:
        host.containerd.pull(base)
        host.await_complete(base)
        host.power_off()
        (path,) = (path for path in host.state.glob("gate/blobs/*/data") if scene.files[data]["data"][:100] in path.read_bytes())
        path.unlink()
        (host.state / "gate/layers" / data.diff_id.removeprefix("sha256:")).rename(host.directory / "lost-layer")
        host.power_on()
        with scene.registry.holding(data), pytest.raises(rig.Failed, match="lost layers"):
            import_image(scene, host.containerd, app)
        scene.check_start(host, base)
        import_image(scene, host.containerd, app)
        rig.until(30, "the CRI lists the image", lambda: any(
            app.reference in image.repo_tags for image in host.containerd.cri("Image", "ListImages").images))
        scene.check_start(host, app)
