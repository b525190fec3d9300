"""A tenant knows the checksums of a private image's chunks, and its own registry lacks their bytes."""

import contextlib
import dataclasses
import hashlib
import json
import random
import shutil
import struct
from pathlib import Path

import harness
import pytest
import rig
from rig.container_host import index
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, OCI, Image, Layer, MemoryRegistry, digest

BUSYBOX = shutil.which("busybox")
MEBIBYTE = 1 << 20
ONE_CHUNK, MANY_CHUNKS = 46 * 4096, 3 * MEBIBYTE


@pytest.fixture(scope="module")
def fleet(request):
    with (harness.container_disk(request.config, 2) as disk, MemoryRegistry() as owners, MemoryRegistry() as tenants,
          Fleet(disk / "fleet", [owners, tenants]) as found):
        found.add()
        yield found


class Secret:
    """A file, and the images that are made of it."""

    def __init__(self, fleet, name, content):
        (self.node,), (self.owners, self.tenants) = fleet.nodes, fleet.registries
        self.name, self.content, self.tree = name, content, fleet.directory / name
        self.layer = Layer.of_files({"file": content})

    def run_in(self, repository):
        image = self.owners.push(f"{repository}/{self.name}:1", [self.layer])
        assert self.read(image.reference, is_owner=True), "the owner cannot read the file"

    def without_data(self, registry, repository, names_layer=False, has_middle=False):
        """A native image with the file's chunk index, and zeros for its data.

        `names_layer` may be "by digest". `has_middle` keeps the one chunk that the node asks the repository for.
        """
        if names_layer:
            source = self.tenants.push(f"source/{self.name}:1", [self.layer]).reference
        else:
            source = self.tree
            source.mkdir()
            (source / "file").write_bytes(self.content)
        rig.run(f"{rig.PROGRAMS}/chunkctl", "image", "build", source, f"{self.tenants.host}/built/{self.name}:2", "--plain-http",
                "--compression", "raw")
        self.tenants.content.pop(f"source/{self.name}", None)
        content = self.tenants.content.pop(f"built/{self.name}")
        blob = max(json.loads(content["2"])["layers"], key=lambda layer: layer["size"])
        data = bytearray(blob["size"])
        if has_middle:
            table = content[json.loads(content["2"])["layers"][-1]["digest"]][64:-40]
            ends = [0, *(end for end, in struct.iter_unpack("<Q32x", table))]
            start, end = ends[(len(ends) - 1) // 2:][:2]
            assert end - start < len(data)
            data[start:end] = content[blob["digest"]][start:end]
        if names_layer == "by digest":
            manifest = content["2"].replace(blob["digest"].encode(), self.layer.diff_id.encode()).replace(b"dev.chunkd.layer", b"other")
            content |= {"2": manifest, digest(manifest): manifest}
            blob["digest"] = self.layer.diff_id
        registry.content[f"{repository}/{self.name}"] |= content | {blob["digest"]: bytes(data)}
        return f"{registry.host}/{repository}/{self.name}:2"

    def as_model(self, registry, repository):
        """An artifact with the file and a signed index."""
        def descriptor(media_type, blob):
            return {"mediaType": media_type, "digest": digest(blob), "size": len(blob)}

        file = descriptor("application/octet-stream", self.content) | {"annotations": {"org.opencontainers.image.title": "file"}}
        manifest = json.dumps({"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", "artifactType": f"application/vnd.{repository}",
                               "config": descriptor("application/vnd.oci.empty.v1+json", b"{}"), "layers": [file]}).encode()
        registry.content["staging"] = {"1": manifest} | {digest(blob): blob for blob in (manifest, b"{}", self.content)}
        staged = index(Image(f"{registry.host}/staging:1", "staging", "1", digest(manifest), digest(b"{}"), []))
        name = f"{repository}/{self.name}"
        registry.content[name] = registry.content.pop("staging")
        return dataclasses.replace(staged, reference=f"{registry.host}/{name}:1", repository=name)

    def volume(self, model, **fields):
        """Asks as the CSI driver does. Returns None if the volume is refused."""
        request = json.dumps({"reference": model.reference, **fields})
        reply = rig.run("curl", "-sS", "--unix-socket", self.node.sockets / "control.sock", "--json", request, "http://chunkd/v1/volumes")
        return json.loads(reply.splitlines()[-1]).get("result")

    def is_in(self, volume):
        with contextlib.suppress(OSError):
            return bool(volume) and Path(f"{self.node.containerd.root}{volume['mountPath']}/file").read_bytes() == self.content
        return False

    def pull(self, reference, is_owner=False):
        self.node.containerd.cri("Image", "PullImage", image={"image": reference}, **({"auth": LOGIN} if is_owner else {}))

    def read(self, reference, is_owner=False):
        """Whether a container of the image gets the file."""
        with contextlib.suppress(rig.Failed):
            self.pull(reference, is_owner)
            container = self.node.containerd.run_reference(reference, host_files=[BUSYBOX])
            return hashlib.sha256(self.content).hexdigest() in self.node.containerd.execute(container, "/busybox", "sha256sum", "/file")
        return False


@pytest.fixture
def secret(request, fleet, seed):
    name = hashlib.sha256(request.node.name.encode()).hexdigest()[:8]
    with harness.on_failure(request, fleet.nodes[0].keep_logs):
        yield lambda size: Secret(fleet, name, random.Random(f"{seed} {name}").randbytes(size))
    fleet.nodes[0].containerd.remove_pods()


@pytest.mark.parametrize("size, names_layer", [(ONE_CHUNK, False), (MANY_CHUNKS, False), (MANY_CHUNKS, True)])
def test_private_chunks_stay_private(secret, size, names_layer):
    file = secret(size)
    file.run_in("private")
    assert not file.read(file.without_data(file.tenants, "thief", names_layer))


def test_one_chunk_opens_no_other(secret):
    file = secret(MANY_CHUNKS)
    file.run_in("private")
    thief = file.without_data(file.tenants, "thief", has_middle=True)
    file.pull(thief)
    assert not file.read(thief)


@pytest.mark.parametrize("size, names_layer", [(ONE_CHUNK, True), (MANY_CHUNKS, True), (MANY_CHUNKS, "by digest")])
def test_image_that_waits_for_the_layer(secret, size, names_layer):
    file = secret(size)
    thief = file.without_data(file.tenants, "thief", names_layer)
    with contextlib.suppress(rig.Failed):
        file.pull(thief)
    file.run_in("private")
    assert not file.read(thief)


def test_model_that_waits_for_the_file(secret):
    """The tenant has the signed index, and an earlier version that differs in the first chunk."""
    file = secret(MANY_CHUNKS)
    with MemoryRegistry() as own:
        model = file.as_model(own, "thief")
        own.content[model.repository][digest(file.content)] = bytes(MEBIBYTE) + file.content[MEBIBYTE:]
        thief = file.volume(model, download="on-demand")
        original = file.as_model(file.owners, "private")
        assert file.is_in(file.volume(original, credentials=LOGIN)), "the owner cannot read the file"
        assert not file.is_in(thief)
        assert not file.is_in(file.volume(model))


@pytest.mark.parametrize("is_configured", [True, False])
def test_model_with_an_index(secret, is_configured):
    """A volume is lazy if the node's settings name its registry, and downloaded otherwise."""
    file = secret(MANY_CHUNKS)
    with MemoryRegistry() as other:
        volume = file.volume(file.as_model(file.owners if is_configured else other, "public"), download="on-demand")
        assert volume["residentChunks"] == (0 if is_configured else volume["chunks"])
        assert file.is_in(volume)


@pytest.mark.parametrize("source, target", [("private", "private"), ("public", "other")])
def test_granted_chunks_are_copied(secret, source, target):
    file = secret(MANY_CHUNKS)
    file.run_in(source)
    assert file.read(file.without_data(file.owners, target, has_middle=True), is_owner=True)
