import re

import harness
import pytest
from rig.bucket_store import SECRET
from rig.hub_cluster import prepare

from .scene import Scene


def setup_of(item):
    """Whether the test has an indexer, and whether its store is MinIO."""
    return item.path.stem in ("test_cluster", "test_minio"), item.path.stem == "test_minio"


def pytest_collection_modifyitems(items):
    harness.arrange(items, __package__, ["mounts", "versions", "access", "histories", "cluster", "minio"], setup_of)


@pytest.fixture(scope="package")
def tools(request):
    if any(item.name == "test_transformers" for item in request.session.items):
        prepare("model", "loaders")
    return prepare("store")


@pytest.fixture(scope="package")
def shared():
    with harness.Shared() as found:
        yield found


def show_logs(scene):
    for log in scene.logs():
        for line in log.read_text(errors="replace").splitlines()[-4:]:
            print(f"    {log.relative_to(scene.directory)}: {line[:500]}")


@pytest.fixture
def scene(request, shared, tools, name):
    kind = setup_of(request.node)
    with shared.use(request, lambda: Scene(tools, *kind), kind) as found, harness.on_failure(request, lambda: show_logs(found)):
        found.begin(name)
        yield found
        leaking = [log for log in found.logs() if re.search(f"{SECRET}|Signature=\\w", log.read_text(errors="replace"))]
        assert not leaking, leaking
        for node in found.nodes:
            node.clear()
