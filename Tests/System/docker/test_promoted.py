"""An image whose layers Docker already has is read from its own repository, although its pull reaches no part of chunkd."""

import hashlib
import os
import re
import threading

import pytest
import rig
from rig.memory_registry import Handler, Layer, MemoryRegistry, busybox
from rig.slow_registry import SAMPLE

from . import host
from .host import docker, succeeds


class LateHandler(Handler):
    """Only a lazy layer is read in ranges. Those of the first repository wait until it is deleted."""

    def do_GET(self):
        span = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers["Range"] or "")
        if self.target() == self.server.late and span and int(span[2]) - int(span[1]) >= SAMPLE:
            self.server.deleted.wait()
        super().do_GET()


def history(name, is_lazy):
    with MemoryRegistry(LateHandler) as registry:
        registry.late, registry.deleted = None, threading.Event()
        data = os.urandom(3 << 20)
        staged = registry.push(f"{name}-staging:1", [Layer.of_files({"busybox": busybox()}), Layer.of_files({"data": data})])
        rig.run("chunkctl", "image", "index", staged.reference, "--plain-http", "--cert", "/t/pki/pipeline.crt",
                "--key", "/t/pki/pipeline.key")
        registry.content[name] = dict(registry.content[staged.repository])
        registry.late = (staged.repository, "blobs", staged.layers[-1].digest) if is_lazy else None
        try:
            for reference in (staged.reference, f"{registry.host}/{name}:1"):
                docker("pull", reference)
            container = docker("run", "-d", "--network", "none", reference, "/busybox", "sleep", "999")
            del registry.content[staged.repository]
        finally:
            registry.deleted.set()
        assert docker("exec", container, "/busybox", "sha256sum", "/data").split()[0] == hashlib.sha256(data).hexdigest()
        docker("rm", "-f", container)
        docker("rmi", staged.reference, reference)


@pytest.mark.long
@pytest.mark.isolated(host.BOOT)
def test_promoted():
    store = ',\n\t"features": {"containerd-snapshotter": true}'
    host.new_docker(more=store)
    history("plain", is_lazy=False)
    host.new_docker(more=store)
    succeeds("chunkctl", "docker", "setup")
    history("lazy", is_lazy=True)
    succeeds("chunkctl", "docker", "undo", "--yes")
