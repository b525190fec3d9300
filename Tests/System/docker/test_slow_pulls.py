"""A slow pull delays no other command of Docker, whose calls reach the snapshotter without a lease."""

import hashlib
import os
import subprocess
from pathlib import Path

import pytest
import rig
from rig.memory_registry import Layer, busybox
from rig.slow_registry import SlowRegistry

from . import host
from .host import docker, succeeds, systemctl

DATABASE = Path("/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db")


def history(registry, name):
    """Every command must succeed, and those beside a slow pull before it ends."""
    hashes = {}

    def layer(size=1000):
        content = os.urandom(size)
        made = Layer.of_files({"data": content, "busybox": busybox()})
        hashes[made] = hashlib.sha256(content).hexdigest()
        return made

    def image(*layers):
        return registry.push(f"{name}-{len(registry.content)}:1", layers)

    def begin_pull(pulled):
        return subprocess.Popen(["docker", "pull", "-q", pulled.reference], stdout=subprocess.DEVNULL)

    def run(pulled):
        output = docker("run", "--rm", "--pull", "never", "--network", "none", pulled.reference, "/busybox", "sha256sum", "/data")
        assert output.split()[0] == hashes[pulled.layers[-1]], output

    def await_wait(has_begun, pulled):
        label = f"containerd.io/snapshot.ref{pulled.chains[-1]}".encode()
        rig.until(90, "the pull waits for its last layer", lambda: has_begun() and label in DATABASE.read_bytes())

    base, present, old = layer(), image(layer()), image(layer())
    for pulled in (present, old):
        docker("pull", pulled.reference)
    for ending in ("release", "cancellation", "agent's failure"):
        data = layer(4 << 20)
        large, twin = image(base, data), image(base, data)
        with registry.trickling(data) as has_begun:
            pulls = {large: begin_pull(large)}
            await_wait(has_begun, large)
            if ending == "release":
                docker("rmi", old.reference)
                run(present)
                docker("system", "df")
                docker("pull", (sibling := image(base, layer())).reference)
                run(sibling)
            assert pulls[large].poll() is None
            if ending == "cancellation":
                pulls[large].terminate()
                pulls.pop(large).wait(90)
            pulls[twin] = begin_pull(twin)
            rig.until(90, "the second pull has its config", lambda config=twin.config: config in registry.requested)
            if ending == "agent's failure":
                systemctl("stop", "chunkd")
        for pulled, process in pulls.items():
            assert process.wait(90) == 0, f"a pull fails after the {ending}"
            run(pulled)
    systemctl("start", "chunkd")


@pytest.mark.long
@pytest.mark.isolated(host.BOOT)
def test_slow_pulls():
    store = ',\n\t"features": {"containerd-snapshotter": true}'
    with SlowRegistry() as registry:
        host.new_docker(more=store)
        history(registry, "plain")
        host.new_docker(more=store)
        succeeds("chunkctl", "docker", "setup")
        history(registry, "chunkd")
        assert "layers pulled" in succeeds("journalctl", "-u", "chunkd"), "chunkd took no part"
        succeeds("chunkctl", "docker", "undo", "--yes")
