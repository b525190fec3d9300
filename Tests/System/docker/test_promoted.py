"""An image whose layers Docker already has is read from its own repository, although its pull reaches no part of chunkd."""

import base64
import contextlib
import hashlib
import json
import os
import re
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import pytest
import rig
from rig.memory_registry import LOGIN, Handler, Layer, MemoryRegistry, busybox
from rig.slow_registry import SAMPLE

from . import host
from .host import docker, succeeds


class LateHandler(Handler):
    """Only a lazy layer is read in ranges. Those of the first repository wait until they are released."""

    def do_GET(self):
        span = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers["Range"] or "")
        if self.target() == self.server.late and span and int(span[2]) - int(span[1]) >= SAMPLE:
            self.server.released.wait()
        super().do_GET()


@contextlib.contextmanager
def promotion(name, is_lazy):
    """Pulls a public image whose last layer stays incomplete, and copies it to the repository `name`."""
    with MemoryRegistry(LateHandler) as registry:
        registry.late, registry.released = None, threading.Event()
        data = os.urandom(3 << 20)
        staged = registry.push(f"staging/{name}:1", [Layer.of_files({"busybox": busybox()}), Layer.of_files({"data": data})])
        rig.run("chunkctl", "image", "index", staged.reference, "--plain-http", "--cert", "/t/pki/pipeline.crt",
                "--key", "/t/pki/pipeline.key")
        registry.content[name] = dict(registry.content[staged.repository])
        registry.late = (staged.repository, "blobs", staged.layers[-1].digest) if is_lazy else None
        try:
            docker("pull", staged.reference)
            yield registry, staged, f"{registry.host}/{name}:1", hashlib.sha256(data).hexdigest()
        finally:
            registry.released.set()
        docker("rmi", staged.reference, f"{registry.host}/{name}:1")


def delete(registry, image):
    del registry.content[image.repository]
    registry.released.set()


def pull_with_login(registry, reference):
    auth = base64.b64encode("{username}:{password}".format(**LOGIN).encode()).decode()
    host.write(Path("/t/tenant/config.json"), json.dumps({"auths": {registry.host: {"auth": auth}}}))
    docker("--config", "/t/tenant", "pull", reference)


def readable(name, is_lazy):
    with promotion(name, is_lazy) as (registry, staged, reference, expected):
        docker("pull", reference)
        container = docker("run", "-d", "--network", "none", reference, "/busybox", "sleep", "999")
        delete(registry, staged)
        assert docker("exec", container, "/busybox", "sha256sum", "/data").split()[0] == expected
        docker("rm", "-f", container)


def private(name, is_lazy):
    """Only Docker has the credentials, so the pull ends when the layer is complete. Nothing else waits."""
    with ThreadPoolExecutor(1) as pool, promotion(f"private/{name}", is_lazy) as (registry, staged, reference, expected):
        pulled = pool.submit(pull_with_login, registry, reference)
        rig.until(60, "the image can be inspected", lambda: host.attempt("docker", "inspect", reference).returncode == 0)
        docker("run", "--rm", "--network", "none", staged.reference, "/busybox", "true")
        wait([pulled], timeout=2)
        assert not is_lazy or not pulled.done(), f"the pull has not waited for its layer: {pulled.exception()}"
        registry.released.set()
        pulled.result()
        delete(registry, staged)
        assert docker("run", "--rm", "--network", "none", reference, "/busybox", "sha256sum", "/data").split()[0] == expected


def private_without_source():
    with promotion("private/lost", is_lazy=True) as (registry, staged, reference, _):
        delete(registry, staged)
        pull_with_login(registry, reference)
        host.fails("neither read this repository", "docker", "create", reference, "/busybox", "true")


@pytest.mark.long
@pytest.mark.isolated(host.BOOT)
def test_promoted():
    store = ',\n\t"features": {"containerd-snapshotter": true}'
    host.new_docker(more=store)
    readable("plain", is_lazy=False)
    private("plain", is_lazy=False)
    host.new_docker(more=store)
    succeeds("chunkctl", "docker", "setup")
    readable("lazy", is_lazy=True)
    private("lazy", is_lazy=True)
    private_without_source()
    succeeds("chunkctl", "docker", "undo", "--yes")
