import contextlib
import random

import harness
import pytest
from rig.fleet import Fleet
from rig.memory_registry import MemoryRegistry

from .scene import Scene


def pytest_collection_modifyitems(items):
    harness.arrange(items, __package__, ["versions", "access", "deltas"])


@pytest.fixture(scope="package")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 6) as directory:
        yield directory


@pytest.fixture(scope="package")
def registries():
    with MemoryRegistry() as first, MemoryRegistry() as second:
        yield [first, second]


@pytest.fixture(scope="package")
def shared(disk, registries):
    with harness.Shared() as found:
        yield found


@pytest.fixture
def scene(request, shared, disk, registries, seed):
    @contextlib.contextmanager
    def create():
        with Fleet(disk / f"fleet-{shared.count}", registries) as fleet:
            for _ in range(3):
                fleet.add()
            yield Scene(fleet)

    def new_problems():
        return [line for node in found.nodes for line in node.new_problems()]

    with shared.use(request, create) as found:
        found.random = random.Random(seed)
        new_problems()
        yield found
        if harness.has_passed(request) and request.node.get_closest_marker("healthy"):
            problems = new_problems()
            assert not problems, "\n".join(["a healthy node has logged:", *problems[:10]])
