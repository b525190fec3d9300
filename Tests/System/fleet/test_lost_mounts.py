"""`doctor` warns of dead mounts for as long as a container stands on one."""

import time

import pytest
import rig
from rig.container_host import Host
from rig.memory_registry import Layer, busybox


@pytest.mark.long
def test_the_warning_ends_with_its_cause(shared, disk, registries):
    shared.close()
    image = registries[0].push("lost:1", [Layer.of_files({"busybox": busybox(), "lost": b"1"})])
    with Host(disk / "lost", registries[0], engine="tree") as node:
        def warns():
            return any("died" in check["found"] for check in node.request("/v1/doctor")["checks"])

        node.containerd.pull(image)
        old = node.containerd.run(image)
        node.kill("chunkgate")
        node.start("chunkgate")
        node.await_agent()
        with node.containerd.container(image):
            # Every loss is reported for a minute, even without a container.
            time.sleep(62)
            assert warns(), "the old container is still there"
            node.containerd.end(old)
            rig.until(30, "the warning ends", lambda: not warns())
