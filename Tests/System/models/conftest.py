import json
import os
import shutil
import time
from pathlib import Path

import harness
import pytest
import rig
from rig.hub_cluster import prepare

from .support import Testbed

MODULES = ["commands", "protocol", "artifacts", "sharing", "access", "faults", "downloads", "proxies", "service", "formats",
           "indexes", "lazy"]
LOGS = Path(rig.TOP, f".build/model-logs/{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}")


def cluster_kind(item):
    """test_lazy.py starts the indexer, which the others must not have."""
    marker = item.get_closest_marker("settings")
    return item.path.stem == "test_lazy", marker.args[0] if marker else ""


def pytest_collection_modifyitems(items):
    harness.arrange(items, __package__, MODULES, cluster_kind)


def keep_logs(bed, directory, offsets):
    directory.mkdir(parents=True)
    (directory / "hub.log").write_text("".join(json.dumps(entry) + "\n" for entry in bed.hub.log))
    for log in bed.logs():
        name = str(log.relative_to(bed.directory)).replace("/", "-")
        shutil.copyfile(log, directory / name)
        if name != "registry.log":
            for line in log.read_bytes()[offsets.get(log, 0):].decode(errors="replace").splitlines()[-2:]:
                print(f"    {name}: {line[:400]}")
    print(f"    logs: {directory}")


@pytest.fixture(scope="package")
def tools(request):
    if any(item.path.stem == "test_loaders" for item in request.session.items):
        prepare("loaders")
    return prepare("venv", "model", "clients")


@pytest.fixture(scope="package")
def shared():
    with harness.Shared() as found:
        yield found


@pytest.fixture
def bed(request, shared, tools, name):
    """Tests of one kind share a cluster until one fails or damages it."""
    kind = cluster_kind(request.node)
    with shared.use(request, lambda: Testbed(tools, kind[1]), kind) as found:
        offsets = {log: log.stat().st_size for log in found.logs()}
        with harness.on_failure(request, lambda: keep_logs(found, LOGS / name, offsets)):
            found.begin(name)
            yield found
            if harness.has_passed(request):
                found.finish()
    if not found.is_reusable:
        shared.close()
