"""A native image is removed while the gate waits for its disk."""

import concurrent.futures
import contextlib
import fcntl
import random
import signal

import pytest
import rig
from rig.hub_cluster import TIMEOUT, Cluster

from . import images
from .test_mislabelled import SETTINGS, Runtime, require


@pytest.fixture(scope="module")
def runtime():
    with Cluster(1, SETTINGS) as cluster:
        yield Runtime(cluster.nodes[0], "chunkd")


@pytest.fixture(scope="module")
def image(runtime):
    return images.Material(images.Publisher(runtime.node.cluster, random.Random(rig.SEED))).native


@contextlib.contextmanager
def stalled_record(node):
    """A lease delays every open of the only image's record. Yields a function that tells whether one waits."""
    (path,) = node.directory.glob("state/gate/images/*/parts")
    with path.open() as file:
        def take():
            with contextlib.suppress(BlockingIOError):
                return fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK) == 0
        # SIGIO would end the test.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        rig.until(TIMEOUT, "the record is closed", take)
        yield lambda: fcntl.fcntl(file, fcntl.F_GETLEASE) != fcntl.F_WRLCK


def snapshots(node):
    """Asks chunksnap, since containerd forgets a snapshot before it removes it."""
    return rig.run("ctr", "--address", node.directory / "run/snapshotter.sock", "snapshots", "--snapshotter", "chunkd", "list",
                   timeout=TIMEOUT)


def test_pull_after_a_removal_during_reconnection(runtime, image):
    node = runtime.node
    require(runtime.pull(image), "the first pull")
    expected = runtime.files(image)
    with concurrent.futures.ThreadPoolExecutor(1) as pool, stalled_record(node) as is_awaited:
        node.cluster.script("scenarios/restart-snapshotter", node.number)
        rig.until(TIMEOUT, "chunksnap claims the image again", is_awaited)
        removal = pool.submit(runtime.call, "RemoveImage", image)
        rig.until(TIMEOUT, "the snapshots are removed", lambda: image.chains[0] not in snapshots(node))
    require(removal.result(), "the removal")
    runtime.client.collect_garbage()
    require(runtime.pull(image), "the second pull")
    assert runtime.files(image) == expected
