"""A tenant knows the checksums of a private image's chunks, and its own registry has none of their bytes."""

import contextlib
import hashlib
import json
import random
import shutil

import harness
import pytest
import rig
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, Layer, MemoryRegistry

BUSYBOX = shutil.which("busybox")
ONE_CHUNK, MANY_CHUNKS = 46 * 4096, 3 << 20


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

    def without_data(self, registry, repository, names_layer=False):
        """A native image with the file's chunk index, and zeros for its data."""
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
        registry.content[f"{repository}/{self.name}"] |= content | {blob["digest"]: bytes(blob["size"])}
        return f"{registry.host}/{repository}/{self.name}:2"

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


def test_image_that_waits_for_the_layer(secret):
    file = secret(ONE_CHUNK)
    thief = file.without_data(file.tenants, "thief", names_layer=True)
    with contextlib.suppress(rig.Failed):
        file.pull(thief)
    file.run_in("private")
    assert not file.read(thief)


@pytest.mark.parametrize("source, target", [("private", "private"), ("public", "other")])
def test_granted_chunks_are_copied(secret, source, target):
    file = secret(MANY_CHUNKS)
    file.run_in(source)
    assert file.read(file.without_data(file.owners, target), is_owner=True)
