import contextlib
import os

import harness
import pytest
import rig
from rig.fleet import Fleet
from rig.memory_registry import MemoryRegistry
from rig.stand_ins.hub import Hub

from .pools import Pools


@pytest.fixture(scope="package")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 6) as directory:
        yield directory


@pytest.fixture
def pools(request, disk, seed, monkeypatch):
    """A new cluster without nodes."""
    # The caller's Hub and token must not be used.
    for name in [name for name in os.environ if name.startswith(("HF_", "HUGGING_FACE_"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HF_HOME", f"{rig.WORK}/hf")
    with MemoryRegistry() as registry, MemoryRegistry() as tenants, contextlib.closing(Hub()) as hub, \
            Fleet(disk / "fleet", [registry, tenants]) as fleet:
        found = Pools(fleet, hub)
        found.random.seed(seed)
        with harness.on_failure(request, found.explain_failure):
            yield found
