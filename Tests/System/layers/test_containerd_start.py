"""containerd starts while chunksnap gets no CPU time."""

import contextlib
import os
import pwd
import signal
import subprocess

import pytest
import rig
from rig.cri import TIMEOUT, messages

pytestmark = pytest.mark.long


@contextlib.contextmanager
def stalled_snapshotter(host):
    os.kill(host.processes["chunksnap"].pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(host.processes["chunksnap"].pid, signal.SIGCONT)


def listed(host):
    """What the kubelet sees."""
    images = host.containerd.cri("Image", "ListImages").images
    return {image.id: (sorted(image.repo_tags), sorted(image.repo_digests), image.size) for image in images}


def records(host):
    response = host.containerd.call("/containerd.services.images.v1.Images/List", messages()["Name"]())
    return {image.name: (dict(image.labels), image.target.digest) for image in messages()["Images"].FromString(response).images}


@pytest.mark.parametrize("service", ["chunkwatch", "chunkd-pulls"])
def test_skipped_images_return(scene, host, service):
    image = scene.image(scene.base(), is_indexed=True)
    host.containerd.pull(image)
    host.await_complete(image)
    before = listed(host), records(host)
    address = host.containerd.socket
    watch = ["chunksnap", "watch", f"--run-dir={host.sockets}", f"--agent-uid={pwd.getpwnam('chunkd').pw_uid}", f"--containerd={address}"]
    report = ["chunkctl", "layers", "report", f"--address={address}", f"--config={host.config}"]
    process = rig.Process(host.command(*(watch if service == "chunkwatch" else report)), host.directory / f"{service}.log")
    try:
        with scene.registry.down():
            for _ in range(2):
                host.containerd.stop()
                with stalled_snapshotter(host):
                    # The service must not restore the list before the test has seen the loss.
                    os.kill(process.pid, signal.SIGSTOP)
                    host.containerd.start()
                    assert listed(host) == {}
                    os.kill(process.pid, signal.SIGCONT)
                    rig.until(30, "the CRI lists its images", lambda: listed(host) == before[0])
            assert records(host) == before[1]
            # containerd reconnects to chunksnap in seconds.
            host.containerd.retry(lambda: host.containerd.usage(image))
            scene.check_start(host, image)
    finally:
        os.kill(process.pid, signal.SIGCONT)
        process.stop()


def test_start_waits_for_an_answer(host):
    """As the drop-in for containerd's unit runs it."""
    command = host.command("chunksnap", "installer", "await", *host.text("gate-options").split())
    with stalled_snapshotter(host):
        waiting = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
        # A connection succeeds at once, since chunkgate holds the socket.
        with pytest.raises(subprocess.TimeoutExpired):
            waiting.wait(3)
    assert (waiting.communicate(timeout=TIMEOUT)[1], waiting.returncode) == ("", 0)
