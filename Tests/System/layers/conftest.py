import random

import harness
import pytest
import rig
from rig.container_host import Host
from rig.cri import Containerd
from rig.memory_registry import MemoryRegistry

from .scene import Scene


def pytest_collection_modifyitems(items):
    harness.arrange(items, __package__, ["same_files", "overlays", "migration", "start_costs", "space", "independence"])


@pytest.fixture(scope="package")
def scene(pytestconfig):
    with harness.container_disk(pytestconfig, 4) as disk, MemoryRegistry() as registry:
        found = Scene(registry, disk)
        found.stacks = pytestconfig.option.stacks
        yield found


@pytest.fixture(scope="package")
def baseline(scene):
    """containerd with overlayfs."""
    with Containerd(scene.disk / "overlayfs", scene.registry) as scene.baseline:
        yield scene.baseline


@pytest.fixture(scope="package")
def shared(scene):
    with harness.Shared() as found:
        yield found


@pytest.fixture
def use_host(request, shared, scene):
    """Tests that name the same kind share a node. Only one node is up at a time."""
    def use(kind, programs=rig.PROGRAMS):
        return shared.use(request, lambda: Host(scene.disk / f"node-{shared.count}", scene.registry, programs=programs), kind)

    return use


@pytest.fixture
def host(request, use_host, scene, baseline, seed):
    """After each test all images are removed, and nothing of them may be left."""
    with use_host("common") as found:
        scene.random = random.Random(seed)
        found.new_problems()
        yield found
        if harness.has_passed(request):
            found.containerd.remove_all()
            left = found.stored() + found.mounts()
            assert not left, f"left after the removal of all images: {left[:10]}"
            if request.node.get_closest_marker("healthy"):
                problems = found.new_problems()
                assert not problems, "\n".join(["a healthy node has logged:", *problems[:10]])
