"""Upgrades a node from the release of --previous, and rolls it back, under running containers.

It follows docs/install/upgrading.md.
"""

import errno
import shutil
from pathlib import Path

import pytest
import rig
from rig import cri
from rig.cri import TIMEOUT

from .listing import listing
from .scene import MEBIBYTE, served, user_namespaces
from .test_inode_numbers import check_numbers, linked_layer
from .test_migration import check, content, mount_of
from .test_overlays import change, numbers, pull, require_same

PROGRAMS = Path(rig.WORK, "programs")


def install(source):
    PROGRAMS.mkdir(exist_ok=True)
    for name in ("chunkgate", "chunksnap", "chunkd", "chunkctl"):
        Path(shutil.copy(Path(source, name), PROGRAMS / "new")).rename(PROGRAMS / name)


@pytest.fixture
def host(use_host, shared, name, previous):
    # The last test's node ends with the programs that it has.
    shared.close()
    install(previous)
    with use_host(name, str(PROGRAMS)) as found:
        yield found


def switch(host, source):
    install(source)
    host.replace_worker(upgrade=True)
    for daemon in ("chunksnap", "chunkd"):
        host.processes.pop(daemon).stop(TIMEOUT)
        host.start(daemon)
    host.containerd.retry(lambda: host.containerd.usage(host.containerd.pause))


class Workload:
    """Images on one base, each with a running container. Hold the layers `late` in the registry to keep them incomplete."""

    def __init__(self, scene, host):
        self.scene, self.host, self.containers = scene, host, []
        base, self.late = scene.base(MEBIBYTE), [scene.layer("late", MEBIBYTE) for _ in range(2)]
        self.images = [scene.image(base, layer, scene.layer("app"), is_indexed=True) for layer in [*self.late, self.late[0]]]
        self.images += [scene.image(base, scene.layer("app")), scene.image(base, scene.layer("app"), repository="unpacked/app"),
                        scene.image(base)]
        self.early = {layer for image in self.images for layer in image.layers} - set(self.late)

    def pull(self):
        for image in self.images:
            self.host.containerd.pull(image)
        self.start()
        assert not self.host.is_complete(self.images[0])

    def start(self):
        """Starts one more container of each image."""
        self.containers += [(image, self.host.containerd.run(image)) for image in self.images]
        self.check(self.early)

    def check(self, layers=None):
        for image, container in self.containers:
            self.scene.check_files(container.root, [layer for layer in image.layers if layers is None or layer in layers])


def check_nothing_is_left(host):
    host.containerd.remove_all()
    try:
        rig.until(30, "everything is removed", lambda: not host.stored() + host.mounts())
    except rig.Failed:
        raise AssertionError(f"left after the removal of all images: {host.stored() + host.mounts()}") from None


def test_upgrade(scene, host):
    work = Workload(scene, host)
    with scene.registry.holding(*work.late):
        work.pull()
        sent = scene.sent(*work.early)
        switch(host, rig.PROGRAMS)
        work.check(work.early)
        work.start()
        with host.containerd.snapshot(work.images[0].chains[-1]) as found:
            assert served(found) == [True] * 3, found
    work.check()
    for image in work.images[:3]:
        host.await_complete(image)
    host.power_off()
    with scene.registry.down():
        host.power_on()
        for image in work.images:
            scene.check_start(host, image)
    assert scene.sent(*work.early) == sent, "layers were downloaded again"
    check_nothing_is_left(host)


def test_changed_files(scene, host, baseline):
    """A running and a stopped container have renamed files and changed their owners. A third image has no container."""
    images = [pull(scene, host) for _ in range(3)]
    running = [host.containerd.run(images[0], has_user_namespace=is_mapped) for is_mapped in user_namespaces()]
    change(running[0].root)
    expected = [content(container.root) for container in running]
    with host.containerd.snapshot(images[1].chains[-1], "stopped") as found:
        with host.containerd.mounted(found, True) as root:
            change(root)
            stopped = content(root)
        old = {Path(path.replace("\\", "")) for path in cri.lower_directories(found) if path.endswith("\\s")}
        switch(host, rig.PROGRAMS)
        check(host, mount_of(host, "stopped"), stopped, has_metacopy=False)
    with host.containerd.container(images[0]) as new, baseline.container(images[0]) as theirs:
        require_same(listing(new.root), listing(theirs.root))
    rig.until(60, "the unused skeletons are removed", lambda: not any(path.exists() for path in old))
    Path("/proc/sys/vm/drop_caches").write_text("2")
    assert [content(container.root) for container in running] == expected
    for container in running:
        host.containerd.end(container)
    host.containerd.remove_pods()
    rig.until(60, "all skeletons are removed", lambda: not list(host.state.glob("gate/lower/*s")))
    check_nothing_is_left(host)


def test_inode_numbers(scene, host):
    """A running container keeps its numbers. New ones get the current numbers, also on a layer that is added later."""
    used, idle = (scene.image(linked_layer(scene, "a"), linked_layer(scene, "b"), scene.base()) for _ in range(2))
    for image in (used, idle):
        host.containerd.pull(image)
    running = host.containerd.run(used)
    before, sent = numbers(running.root / "srv"), scene.sent(*used.layers, *idle.layers)
    switch(host, rig.PROGRAMS)
    later = scene.image(*idle.layers, linked_layer(scene, "c"))
    host.containerd.pull(later)
    # With the engine `tree`, a layer keeps its numbers while it is in use.
    is_tree = any(point.endswith("/views/layers") for point in host.mounts())
    for image in [later, idle] + [used] * (not is_tree):
        with host.containerd.container(image) as container:
            check_numbers(container.root)
    with host.containerd.container(used) as container:
        assert content(container.root / "srv") == content(running.root / "srv")
    host.replace_worker()
    Path("/proc/sys/vm/drop_caches").write_text("2")
    assert numbers(running.root / "srv") == before
    assert scene.sent(*used.layers, *idle.layers) == sent, "layers were downloaded again"
    host.await_agent()
    check_nothing_is_left(host)


def test_upgrade_and_remove(scene, host):
    """The images go while the mounts of the earlier release are still there."""
    work = Workload(scene, host)
    with scene.registry.holding(*work.late):
        work.pull()
        switch(host, rig.PROGRAMS)
    work.check()
    check_nothing_is_left(host)


def test_roll_back(scene, host, previous):
    switch(host, rig.PROGRAMS)
    work = Workload(scene, host)
    with scene.registry.holding(*work.late):
        work.pull()
    for image in host.control("images")["images"]:
        if image["mounted"]:
            host.control("prefetch", image["manifestDigest"])
    sent = scene.sent(*work.early, *work.late)
    switch(host, previous)
    work.start()
    work.check()
    new = scene.image(*work.images[0].layers[:-1], scene.layer("app"))
    host.containerd.pull(new)
    scene.check_start(host, new)
    switch(host, rig.PROGRAMS)
    work.start()
    work.check()
    assert scene.sent(*work.early, *work.late) == sent, "layers were downloaded again"
    check_nothing_is_left(host)


def test_roll_back_without_the_step(scene, host, previous):
    """A running container cannot read missing data until a new one starts on its image. It never gets wrong bytes."""
    switch(host, rig.PROGRAMS)
    work = Workload(scene, host)
    with scene.registry.holding(*work.late):
        work.pull()
        switch(host, previous)
    work.check(work.early)
    try:
        work.check()
    except OSError as error:
        assert error.errno == errno.EIO, error
    work.start()
    work.check()
    switch(host, rig.PROGRAMS)
    work.check()
    check_nothing_is_left(host)
