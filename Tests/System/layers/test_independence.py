"""A snapshot is one layer: it needs neither the image that brought it, nor the agent, nor a registry."""

import errno
import os
from pathlib import Path

import pytest
import rig
from rig import cri

from .scene import MEBIBYTE, served


@pytest.mark.healthy
def test_base_of_a_retired_image(scene, host):
    layer = scene.base()
    base, old, new = scene.image(layer), scene.image(layer, scene.layer("app")), scene.image(layer, scene.layer("app"))
    host.containerd.pull(old)
    host.containerd.pull(new)
    host.containerd.remove(old)
    scene.registry.delete(old)
    host.control("gc")
    above = scene.image(layer, scene.layer("app"), repository="unpacked/app")
    for image in (base, above, new):
        host.containerd.pull(image)
        scene.check_start(host, image)
    assert scene.sent(layer) == len(layer.blob)


def layer_directories(host, image):
    """chunkgate's directory for each layer, lowest first."""
    with host.containerd.snapshot(image.chains[-1]) as found:
        return [Path(path).resolve().parent.parent for path in reversed(cri.layer_directories(found))]


def test_unmounted_layer(scene, host):
    image = scene.image(scene.base(), scene.layer("middle"), scene.layer("top"))
    host.containerd.pull(image)
    for directory in layer_directories(host, image):
        with host.containerd.snapshot(image.chains[-1]) as found:
            rig.run("umount", "--lazy", directory / "mnt")
            try:
                with host.containerd.mounted(found) as root:
                    raise AssertionError(f"the overlay is mounted without a layer, and has {os.listdir(root)}")
            except OSError as error:
                assert error.errno == errno.ENOENT, error
        scene.check_start(host, image)


def test_next_version_without_the_agent(scene, host):
    """On a complete base, and on an incomplete one, which the agent completes when it is back."""
    complete, incomplete = scene.base(), scene.layer("data", MEBIBYTE)
    olds = [scene.image(complete, scene.layer("app")), scene.image(complete, incomplete, scene.layer("app"), is_indexed=True)]
    news = [scene.image(*old.layers[:-1], scene.layer("app")) for old in olds]
    with scene.registry.holding(incomplete):
        for old in olds:
            host.containerd.pull(old)
        with host.agent_stopped():
            for new in news:
                host.containerd.pull(new)
            scene.check_start(host, news[0])
            container = host.containerd.run(news[1])
            scene.check_files(container.root, [complete, news[1].layers[-1]])
    scene.check_files(container.root, news[1].layers)


def test_update_of_an_unpacked_image(scene, host):
    base = scene.base(16 * MEBIBYTE)
    with host.agent_stopped():
        host.containerd.pull(scene.image(base, scene.layer("app", MEBIBYTE)))
    for is_indexed in (False, True):
        new = scene.image(base, scene.layer("app", MEBIBYTE), is_indexed=is_indexed)
        sent, used = scene.registry.sent.total(), scene.used_bytes()
        host.containerd.pull(new)
        with host.containerd.snapshot(new.chains[-1]) as found, host.containerd.mounted(found) as root:
            assert served(found) == [False, True], found
            scene.check_files(root, new.layers)
        host.await_complete(new)
        sent, used = scene.registry.sent.total() - sent, scene.used_bytes() - used
        # overlayfs downloads 1 MiB and stores 2 MiB.
        assert sent < 1.5 * MEBIBYTE and used < 3 * MEBIBYTE, f"downloaded {sent} bytes and stored {used}"


def test_incomplete_base_through_a_second_image(scene, host):
    for is_restarted in (False, True):
        base = scene.base(MEBIBYTE)
        first, second = (scene.image(base, scene.layer("app"), is_indexed=True) for _ in range(2))
        with scene.registry.holding(base):
            host.containerd.pull(first)
            host.containerd.pull(second)
            host.containerd.remove(first)
            del scene.registry.content[first.repository]
            if is_restarted:
                host.power_off()
                host.power_on()
            assert not host.is_complete(second)
        scene.check_start(host, second)
        host.await_complete(second)


def test_reboot_without_the_agent_or_the_registry(scene, host):
    layers = [scene.base(), *(scene.layer(f"file-{number}") for number in range(4))]
    images = [scene.image(*layers[:2], is_indexed=True), scene.image(*layers[:3], repository="unpacked/app"), scene.image(*layers)]
    for image in images:
        host.containerd.pull(image)
    host.await_complete(images[0])
    host.containerd.remove(images[0])
    host.power_off()
    with scene.registry.down():
        host.power_on(with_agent=False)
        try:
            for count, chain in enumerate(images[-1].chains, 1):
                with host.containerd.snapshot(chain) as found, host.containerd.mounted(found) as root:
                    assert served(found) == [True, True, False, True, True][:count], found
                    assert len(os.listdir(root)) == count + 1
                    scene.check_files(root, layers[:count])
            for image in images[1:]:
                scene.check_start(host, image)
        finally:
            host.start("chunkd")


def overwrite(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(b"damaged" * 20)


def test_damaged_layers(scene, host):
    """Each image is damaged in another way while the node is off."""
    def blob(image):
        """The backing file of its middle layer."""
        content = scene.files[image.layers[1]]["data"]
        (path,) = (path for path in host.state.glob("gate/blobs/*/data") if content[:100] in path.read_bytes())
        return path

    base = scene.base()
    images = [scene.image(base, scene.layer("data", 100_000), scene.layer("top"), is_indexed=True) for _ in range(4)]
    for image in images:
        host.containerd.pull(image)
    for image in images:
        host.await_complete(image)
    directories = [layer_directories(host, image)[1] for image in images]
    host.power_off()
    overwrite(directories[0] / "bootstrap.erofs", 1200)
    (directories[1] / "bootstrap.erofs").unlink()
    blob(images[2]).unlink()
    overwrite(blob(images[3]), 50_000)
    host.power_on()
    host.control("verify", "--repair", images[3].manifest)
    for image in images:
        scene.check_start(host, image)


def test_mount_path(scene, host):
    """The path that `chunkctl images` reports shows the image's files, and costs no mount until it is used."""
    def read():
        try:
            scene.check_files(path, image.layers)
        except OSError as error:
            raise rig.Failed(f"{path}: {error}") from error

    image = scene.image(scene.base(), scene.layer("app"), is_indexed=True)
    host.containerd.pull(image)
    (summary,) = (found for found in host.control("images")["images"] if found["manifestDigest"] == image.manifest)
    path = Path(summary["mountPath"])
    assert summary["mounted"] and not [point for point in host.mounts() if "/views/" in point and point.endswith("/fs")], host.mounts()
    read()
    assert not os.path.lexists(path.parent.with_name("0" * 64)) and not os.listdir(path.parent.parent)
    for upgrade in (False, True):
        with (path / "app").open("rb") as file:
            host.replace_worker(upgrade)
            assert file.read() == scene.files[image.layers[1]]["app"]
        # chunksnap has to connect again.
        host.containerd.retry(read)
    host.await_agent()
    host.await_complete(image)
    host.power_off()
    host.power_on()
    host.containerd.retry(read)
    host.containerd.remove(image)
    assert not path.exists()
