"""A lazy start risks no more than containerd's own download when a registry stops serving an image."""

import base64
import contextlib
import dataclasses
import itertools
import json
import os
import pwd
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
import pytest
import rig
from rig.container_host import index
from rig.cri import TIMEOUT
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, Handler, Layer, MemoryRegistry, busybox

MEBIBYTE = 1 << 20
NUMBERS = itertools.count(1)
# PullCredentialStore.maxPinned.
MAX_PINNED = 32


class TokenHandler(Handler):
    def is_authorized(self, repository):
        login = base64.b64decode((self.headers["Authorization"] or "").removeprefix("Basic ")).decode()
        return super().is_authorized(repository) or login.removeprefix(LOGIN["username"] + ":") in self.server.tokens


@pytest.fixture(scope="module")
def fleet(pytestconfig):
    with (harness.container_disk(pytestconfig, 2) as disk, MemoryRegistry(TokenHandler) as registry,
          Fleet(disk / "fleet", [registry]) as found):
        registry.tokens = set()
        node = found.add()
        watch = node.command("chunksnap", "watch", f"--run-dir={node.sockets}", f"--agent-uid={pwd.getpwnam('chunkd').pw_uid}",
                             f"--containerd={node.containerd.socket}")
        with contextlib.ExitStack() as ending:
            ending.callback(rig.Process(watch, node.directory / "watchdog.log").stop)
            yield found


@pytest.fixture
def node(request, fleet):
    with harness.on_failure(request, fleet.nodes[0].keep_logs):
        yield fleet.nodes[0]
    fleet.registries[0].rate = 0


@contextlib.contextmanager
def incomplete(node):
    """Only pulls and readers download."""
    node.text("limits", "--prefetch", "1KiB/s")
    try:
        yield
    finally:
        node.text("limits", "--prefetch", "none")


def has_prefetched(node, image):
    with contextlib.suppress(rig.Failed):
        node.text("prefetch", image.reference)
        return True
    return False


@contextlib.contextmanager
def outage(node):
    """It ends when the agent asks the registry again. Until then, the next test's pull would not find its index."""
    probe = node.registry.push(f"probe-{next(NUMBERS)}:1", [Layer.of_files({"file": os.urandom(100)})])
    with node.registry.down():
        yield
    rig.until(TIMEOUT, "the agent uses the registry again", lambda: has_prefetched(node, probe))


def push(node, repository, mebibytes=12):
    """A new image that can be pulled lazily, and the content of its file `data`."""
    data = os.urandom(mebibytes * MEBIBYTE)
    image = index(node.registry.push(f"source-{next(NUMBERS)}:1", [Layer.of_files({"busybox": busybox(), "data": data})]))
    node.registry.content[repository] |= node.registry.content.pop(image.repository)
    del node.registry.sent[image.layers[0].digest]
    return dataclasses.replace(image, reference=f"{node.registry.host}/{repository}:1", repository=repository), data


def pull(containerd, image, password):
    containerd.begin("Image", "PullImage", image={"image": image.reference}, auth=LOGIN | {"password": password}).result(TIMEOUT)


def volume(node, image, password, **fields):
    """Asks as the CSI driver does, and returns the file `data`."""
    request = json.dumps({"reference": image.reference, "credentials": LOGIN | {"password": password}, **fields})
    reply = rig.run("curl", "-sS", "--unix-socket", node.sockets / "control.sock", "--json", request, "http://chunkd/v1/volumes")
    return Path(f"{node.containerd.root}{json.loads(reply.splitlines()[-1])['result']['mountPath']}/data")


def report(node, *arguments):
    """The output of a command whose status tells whether the node is healthy."""
    command = node.command("chunkctl", *arguments, "--config", node.config)
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=False, timeout=TIMEOUT).stdout


def is_listed(node, image):
    return any(each.id == image.config for each in node.containerd.cri("Image", "ListImages").images)


@pytest.mark.long
def test_window(fleet, node):
    """From the start of the pull until the registry has sent the layer, while the container keeps reading new chunks."""
    def window(containerd, number):
        image, data = push(node, f"window-{number}", 32)
        layer = image.layers[0]
        containerd.pod()
        node.registry.rate, began = 4 * MEBIBYTE, time.monotonic()
        containerd.pull(image)
        if node.registry.sent[layer.digest] < len(layer.blob):
            with containerd.container(image) as container, (container.root / "data").open("rb", buffering=0) as file:
                offsets = itertools.cycle(range(len(data) - 1, 0, -MEBIBYTE))
                while node.registry.sent[layer.digest] < len(layer.blob):
                    assert time.monotonic() - began < TIMEOUT
                    assert os.pread(file.fileno(), 1, offset := next(offsets)) == data[offset:offset + 1]
                    # The pace of a program that starts slowly.
                    time.sleep(0.7)
                return time.monotonic() - began
        return time.monotonic() - began

    with fleet.without_chunkd() as plain:
        expected = window(plain, 1)
    node.registry.rate = 0
    found = window(node.containerd, 2)
    print(f"{found:.1f} s, and {expected:.1f} s without chunkd")
    assert found < expected + 3


def test_other_jobs_displace_no_token(node):
    image, data = push(node, "private/jobs")
    jobs = [f"job-{number}" for number in range(6)]
    node.registry.tokens |= set(jobs)
    with incomplete(node):
        for job in jobs:
            pull(node.containerd, image, job)
        node.registry.tokens -= set(jobs[1:])
        assert not node.is_complete(image)
        with node.containerd.container(image) as container:
            assert node.containerd.cri("Runtime", "ExecSync", container_id=container.name, timeout=30,
                                       cmd=["/busybox", "tail", "-c", "99", "/data"]).stdout == data[-99:]


def test_other_volumes_displace_no_token(node):
    image, data = push(node, "private/volumes")
    jobs = [f"volume-{number}" for number in range(6)]
    node.registry.tokens |= set(jobs)
    with incomplete(node):
        files = [volume(node, image, job) for job in jobs]
        node.registry.tokens -= set(jobs[1:])
        assert not node.is_complete(image)
        assert subprocess.check_output(["tail", "-c", "99", files[0]], timeout=30) == data[-99:]


def test_volume_is_hydrated_at_once(node):
    image, _ = push(node, "private/hydrated", 4)
    volume(node, image, LOGIN["password"])
    # Less than the delay of other mounts.
    rig.until(8, "the volume is complete", lambda: node.is_complete(image))


@pytest.mark.long
def test_volume_token_that_cannot_be_kept(node):
    image, _ = push(node, "private/crowded-volume")
    jobs = [f"crowded-volume-{number}" for number in range(MAX_PINNED + 1)]
    node.registry.tokens |= set(jobs)
    for job in jobs[:-1]:
        volume(node, image, job, download="on-demand")
    assert not node.is_complete(image)
    # Hydration would take three seconds.
    node.registry.rate = 4 * MEBIBYTE
    volume(node, image, jobs[-1])
    assert all(blob["residentChunks"] == blob["chunks"] for blob in node.images()[image.manifest]["blobs"])


@pytest.mark.long
def test_token_that_cannot_be_kept(node):
    """Its pull needs the registry no more when it returns, whether it has a new image or one that is on the node."""
    first, first_data = push(node, "private/crowded")
    jobs = [f"crowd-{number}" for number in range(MAX_PINNED)]
    node.registry.tokens |= {*jobs, "new", "same"}
    with incomplete(node):
        for job in jobs:
            pull(node.containerd, first, job)
        assert not node.is_complete(first)
        second, second_data = push(node, "private/crowded")
        pull(node.containerd, second, "new")
        assert node.registry.sent[second.layers[0].digest] >= len(second.layers[0].blob)
        node.registry.content[first.repository]["1"] = node.registry.content[first.repository][first.manifest]
        pull(node.containerd, first, "same")
        with outage(node):
            for image, data in (first, first_data), (second, second_data):
                with contextlib.ExitStack() as ending:
                    container = node.containerd.run_reference(image.config)
                    ending.callback(node.containerd.end, container)
                    assert (container.root / "data").read_bytes() == data


@pytest.mark.long
def test_rotated_secret(node):
    """The next pull brings the new password, and the read that waits in the first container continues."""
    image, data = push(node, "private/rotated")
    with incomplete(node), ThreadPoolExecutor(1) as pool:
        node.containerd.pull(image)
        with node.containerd.container(image) as container:
            node.registry.passwords[image.repository] = "new"
            read = pool.submit((container.root / "data").read_bytes)
            try:
                rig.until(40, "the image is removed", lambda: not is_listed(node, image))
                assert not read.done()
                for command in ["explain", image.reference], ["stat"], ["doctor"]:
                    rig.until(20, f"{command[0]} names the refusal", lambda command=command: "denies access" in report(node, *command))
            finally:
                pull(node.containerd, image, "new")
            assert read.result(TIMEOUT) == data
            with node.containerd.container(image) as replacement:
                assert (replacement.root / "data").read_bytes() == data
    assert is_listed(node, image)


@pytest.mark.long
def test_deleted_layer(node):
    """Hydration finds the loss. As without chunkd, no pull succeeds until the layer is back."""
    image, data = push(node, "deleted")
    other, _ = push(node, "unaffected")
    layer = image.layers[0]
    with contextlib.ExitStack() as ending:
        with incomplete(node):
            for each in image, other:
                node.containerd.pull(each)
            ending.enter_context(node.containerd.container(image))
            del node.registry.content[image.repository][layer.digest]
        rig.until(40, "the image is removed", lambda: not is_listed(node, image))
        with pytest.raises(rig.Failed, match="the layer is incomplete"):
            node.containerd.pull(image)
        node.registry.content[image.repository][layer.digest] = layer.blob
        node.containerd.pull(image)
        with node.containerd.container(image) as replacement:
            assert (replacement.root / "data").read_bytes() == data
    assert is_listed(node, image) and is_listed(node, other)


@pytest.mark.long
def test_outage_removes_nothing(node):
    image, data = push(node, "private/outage")
    with incomplete(node), ThreadPoolExecutor(1) as pool:
        node.containerd.pull(image)
        with node.containerd.container(image) as container:
            with outage(node):
                read = pool.submit((container.root / "data").read_bytes)
                # Several rounds of the read, and of the watchdog.
                time.sleep(6)
                assert is_listed(node, image) and not read.done()
            assert read.result(TIMEOUT) == data


@pytest.mark.long
def test_container_ends_while_its_read_is_refused(node):
    """A probe that waits for refused data times out, and the kubelet then removes the container."""
    image, _ = push(node, "private/ended")
    with incomplete(node):
        node.containerd.pull(image)
        container = node.containerd.run(image)
        node.registry.passwords[image.repository] = "new"
    with pytest.raises(rig.Failed, match="timeout|[Dd]eadline"):
        node.containerd.cri("Runtime", "ExecSync", container_id=container.name, cmd=["/busybox", "md5sum", "/data"], timeout=15)
    node.containerd.end(container)
