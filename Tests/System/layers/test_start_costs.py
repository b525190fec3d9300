"""Counts what a start needs, so that a change which makes it slower fails without a timed test."""

import contextlib
import os
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import rig
from rig import cri
from rig.memory_registry import Layer

from .scene import MEBIBYTE

pytestmark = pytest.mark.healthy


def is_idle(pids):
    """Whether no other thread of these processes can run, or waits for a disk."""
    for pid in pids:
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if int(task.name) != threading.get_native_id() and (task / "stat").read_text().rsplit(") ", 1)[1][0] in "RD":
                    return False
    return True


def round_trips(scene, host, action):
    """The paths of the requests in each. The registry answers only when the node can do nothing else, so load adds none."""
    pids = [os.getpid(), host.containerd.process.pid, *(pid for daemon in host.daemons for pid in host.pids(daemon))]
    waiting, rounds, idle_checks = [], [], 0

    def hold(path):
        waiting.append((path, released := threading.Event()))
        released.wait(cri.TIMEOUT)

    with ThreadPoolExecutor() as pool, scene.registry.observing(hold):
        done = pool.submit(action)
        while not done.done():
            time.sleep(0.01)
            idle_checks = idle_checks + 1 if waiting and is_idle(pids) else 0
            if idle_checks == 4:
                requests, idle_checks = [waiting.pop(0) for _ in range(len(waiting))], 0
                rounds.append([path for path, _ in requests])
                for _, released in requests:
                    released.set()
    for _, released in waiting:
        released.set()
    done.result()
    return rounds


@pytest.mark.parametrize(("is_indexed", "limit"), [(True, 9), (False, 8)], ids=["lazy", "full"])
def test_round_trips_of_a_pull(scene, host, is_indexed, limit):
    """containerd's own requests for the manifest and the config are among them."""
    image = scene.image(*(scene.layer(f"file-{number}") for number in range(3)), is_indexed=is_indexed)
    rounds = round_trips(scene, host, lambda: host.containerd.pull(image))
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
