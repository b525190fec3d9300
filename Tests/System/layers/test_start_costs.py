"""Counts what a start needs, so that a change which makes it slower fails without a timed test."""

import re

import pytest
import rig
from rig import cri
from rig.memory_registry import Layer
from rig.round_trips import round_trips

from .scene import MEBIBYTE

pytestmark = pytest.mark.healthy


@pytest.mark.parametrize(("is_indexed", "limit"), [(True, 7), (False, 7)], ids=["lazy", "full"])
def test_round_trips_of_a_pull(scene, host, is_indexed, limit):
    """Without the mirror. containerd's own requests for the manifest and the config are among them."""
    image = scene.image(*(scene.layer(f"file-{number}") for number in range(3)), is_indexed=is_indexed)
    rounds = round_trips(scene.registry, [host], lambda: host.containerd.pull(image))
    assert len(rounds) <= limit, "\n".join(" ".join(path[:48] for path in paths) for paths in rounds)


def hydrated_bytes(host):
    page = rig.run("curl", "-sS", f"http://{host.settings['metrics']['address']}/metrics")
    return int(float(re.search(r"^chunkd_hydrated_bytes_total (\S+)", page, re.MULTILINE)[1]))


def test_bytes_before_the_first_output(scene, host):
    """The program reads one of 64 files. Hydration is not counted, since a loaded machine may start it first."""
    layer = Layer.of_files({f"data/{number}": scene.random.randbytes(128 << 10) for number in range(64)})
    image = scene.image(scene.base(), layer, is_indexed=True)
    before, hydrated = scene.sent(layer), hydrated_bytes(host)
    host.containerd.pull(image)
    command = ["/busybox", "sh", "-c", "/busybox cat /data/32 >/dev/null && echo ready && exec /busybox sleep 600"]
    with host.containerd.container(image, command) as container:
        container.await_ready()
        assert scene.sent(layer) - before - (hydrated_bytes(host) - hydrated) <= 2 * MEBIBYTE


def test_no_system_call_for_a_file(scene, host):
    """The files of a layer are on no other file system before its first container starts."""
    image = scene.image(Layer.of_files({f"counted/{number}": b"x" for number in range(1024)}))
    calls, log, worker = scene.disk / "calls", scene.disk / "strace.log", host.pids("chunkgate")[1]
    tracer = rig.Process(["strace", "--follow-forks", "--trace", "%file", "--output", calls, "--attach", str(worker)], log)
    try:
        rig.until(cri.TIMEOUT, "strace is attached", lambda: "attached" in log.read_text())
        host.containerd.pull(image)
        with host.containerd.snapshot(image.chains[-1]):
            pass
    finally:
        tracer.stop()
    found = calls.read_text().splitlines()
    assert any("spread.erofs" in line for line in found) and len(found) < 1024, "\n".join(found[-20:])
