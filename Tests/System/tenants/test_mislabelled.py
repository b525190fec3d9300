"""Pulls mislabelled images beside honest ones, in random orders, on a node with chunkd and on one with overlayfs.

Honest containers must have the same files on both. A tenant's container may have an honest image's data only if overlayfs
gives it too.
"""

import random

import pytest
import rig
from rig import cri
from rig.hub_cluster import TIMEOUT, Cluster

from . import images

SETTINGS = "snapshotter.enabled: true"


class Runtime:
    def __init__(self, node, snapshotter):
        self.node, self.snapshotter = node, snapshotter
        node.cluster.script("containerd", "start", node.number, snapshotter)
        self.client = cri.of_node(node.directory, snapshotter)

    def call(self, method, image):
        """Calls the CRI's image service, as the kubelet does. Returns the error, or None."""
        try:
            self.client.cri("Image", method, image={"image": image.reference})
        except rig.Failed as error:
            return str(error)
        return None

    def pull(self, image):
        return self.call("PullImage", image)

    def ctr(self, *arguments):
        return rig.run("ctr", "--address", self.client.socket, "--namespace", "k8s.io", *arguments, timeout=TIMEOUT)

    def files(self, image):
        """The root file system of a new container."""
        snapshots, root = ["snapshots", "--snapshotter", self.snapshotter], self.node.mount_point()
        self.ctr(*snapshots, "prepare", root.name, image.chains[-1])
        rig.run("sh", "-ec", self.ctr(*snapshots, "mounts", root, root.name))
        try:
            return {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("*") if not path.is_dir()}
        finally:
            rig.run("umount", root)
            self.ctr(*snapshots, "remove", root.name)

    def honest_data(self, image):
        """What a tenant's container has of honest images."""
        try:
            return {data for data in self.files(image).values() if data.startswith(b"honest")}
        except rig.Failed:
            return set()


@pytest.fixture(scope="module")
def cluster():
    with Cluster(2, SETTINGS) as found:
        yield found


@pytest.fixture(scope="module")
def ours(cluster):
    return Runtime(cluster.nodes[0], "chunkd")


@pytest.fixture(scope="module")
def plain(cluster):
    return Runtime(cluster.nodes[1], "overlayfs")


@pytest.fixture(scope="module")
def publisher(cluster):
    return images.Publisher(cluster, random.Random(rig.SEED))


@pytest.fixture
def made(publisher):
    return images.Material(publisher)


def pytest_generate_tests(metafunc):
    if "attempt" in metafunc.fixturenames:
        metafunc.parametrize("attempt", range(1, metafunc.config.option.rounds + 1))


def require(error, what):
    assert error is None, f"{what}: {error}"


def summary(files):
    return {name: data[:16].decode(errors="replace").strip() for name, data in files.items()}


def test_order(ours, plain, made, attempt):
    order = [(image.repository, image) for image in made.honest] + [(lie.__name__, lie(made)) for lie in images.LIES]
    made.random.shuffle(order)
    print("order:", " ".join(name for name, _ in order))
    expected, accepted = {}, []
    for name, image in order:
        error = ours.pull(image)
        if image in made.honest:
            twin = made.source if image is made.native else image
            require(error or plain.pull(twin), name)
            expected[name] = plain.files(twin)
        else:
            # containerd gives an existing snapshot to every image that has its name.
            is_native = image.chains[-1] == made.native.chains[-1] and made.native.repository in expected
            twin = made.source if is_native else image
            allowed = set() if plain.pull(twin) else plain.honest_data(twin)
            accepted += [] if error else [(name, image, allowed)]
    for name, image in order:
        if image in made.honest:
            found = ours.files(image)
            assert found == expected[name], f"{name} has {summary(found)}, and {summary(expected[name])} on overlayfs"
    for name, image, allowed in accepted:
        assert ours.honest_data(image) <= allowed, f"{name} reads data that overlayfs does not give it"
    print(f"{len(accepted)} of {len(images.LIES)} mislabelled images were pulled")


def test_stored_layers(ours, made):
    """The order in which a node has most to give away. No signed index replaces the checkpoints of another layer."""
    for image in made.honest:
        require(ours.pull(image), image.repository)
    for lie in (images.oci_with_foreign_diff_id, images.native_with_foreign_chunk_index):
        assert ours.pull(lie(made)), f"{lie.__name__} was pulled"
    checkpoints = {path: path.read_bytes() for path in ours.node.directory.glob("state/agent/content/*.places")}
    require(ours.pull(images.with_foreign_digest(made, made.base.layers[0])), "an image with its own index")
    assert checkpoints and all(path.read_bytes() == data for path, data in checkpoints.items()), "checkpoints were replaced"
