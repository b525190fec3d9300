"""The inode numbers of a container's files fit the fields in which programs keep them."""

import contextlib
import sqlite3
import stat
import tarfile

import pytest
import rig
from rig import cri
from rig.memory_registry import Layer

from .scene import served, user_namespaces
from .test_overlays import key_of, mounted_by, upper_directory


def linked_layer(scene, name, count=300):
    """Files with two names each. All such layers have the same shape."""
    entries = []
    for number in range(count):
        link = tarfile.TarInfo(f"srv/{name}/link-{number}")
        link.type, link.linkname = tarfile.LNKTYPE, f"srv/{name}/file-{number}"
        entries += [(tarfile.TarInfo(link.linkname), scene.random.randbytes(20)), (link, b"")]
    return Layer.of_entries(entries)


def check_numbers(root):
    files = {status.st_ino: status for status in map(lambda path: path.lstat(), [root / "srv", *(root / "srv").rglob("*")])}
    assert {status.st_dev for status in files.values()} == {root.stat().st_dev}
    with contextlib.closing(sqlite3.connect(":memory:")) as database:
        assert database.execute("select ?", [max(files)]).fetchone() == (max(files),)
    assert len({float(number) for number in files}) == len(files), "numbers are equal as doubles"
    assert len({number % 2**32 for number in files}) == len(files), "numbers are equal in their low 32 bits"
    linked = [number for number, status in files.items() if stat.S_ISREG(status.st_mode) and status.st_nlink > 1]
    assert linked and len({number % 2**16 for number in linked}) == len(linked), "linked files are equal in their low 16 bits"


def contents(root):
    return {path.relative_to(root): path.read_bytes() for path in root.rglob("*") if path.is_file()}


@pytest.mark.healthy
def test_containers(scene, host):
    image = scene.image(linked_layer(scene, "a"), linked_layer(scene, "b"), scene.base())
    host.containerd.pull(image)
    for has_user_namespace in user_namespaces():
        with host.containerd.container(image, has_user_namespace=has_user_namespace) as container:
            check_numbers(container.root)


@pytest.mark.healthy
@pytest.mark.parametrize("kind", ["newc", "odc", "bin"])
def test_cpio(scene, host, kind, tmp_path):
    """Its formats keep 32, 18 and 16 bits, by which it recognizes hard links."""
    image = scene.image(linked_layer(scene, "a", 100), linked_layer(scene, "b", 100))
    host.containerd.pull(image)
    with host.containerd.files(image.chains[-1]) as root:
        rig.run("sh", "-ec", 'cd "$0"; find . | cpio --quiet -o -H "$2" | (cd "$1"; cpio --quiet -id)', root / "srv", tmp_path, kind)
        assert contents(tmp_path) == contents(root / "srv")


@pytest.mark.healthy
def test_every_depth(scene, host):
    """The top bits depend on the number of file systems. Unpacked layers have the upper directory's."""
    image = scene.image(*(linked_layer(scene, f"{number}", 5) for number in range(9)))
    host.containerd.pull(image)
    for chain in image.chains:
        for method in ("Prepare", "View"):
            with host.containerd.snapshot(chain, method=method) as found, host.containerd.mounted(found) as root:
                assert all(served(found))
                check_numbers(root)
    mixed = scene.image(*image.layers[:3], scene.layer("app"), repository="unpacked/app")
    host.containerd.pull(mixed)
    with host.containerd.snapshot(mixed.chains[-1]) as found, host.containerd.mounted(found) as root:
        assert served(found) == [True, True, True, False]
        check_numbers(root)


@pytest.mark.healthy
def test_mounts_of_buildkit(scene, host):
    """A step, the same as a read-only mount, and a view."""
    image = scene.image(*(linked_layer(scene, name, 50) for name in "abc"))
    host.containerd.pull(image)
    with host.containerd.snapshot(image.chains[-1], key_of("BuildKit", scene)) as found:
        with mounted_by("BuildKit", host.containerd, found, True) as root:
            (root / "srv/new").touch()
            check_numbers(root)
        lowers = ":".join([str(upper_directory(found)), *cri.lower_directories(found)])
        others = [option for option in found.options if not option.startswith(("upperdir=", "workdir=", "lowerdir="))]
        found.options[:] = [*others, f"lowerdir={lowers}"]
        with host.containerd.mounted(found) as root:
            check_numbers(root)
    with (host.containerd.snapshot(image.chains[-1], key_of("BuildKit", scene) + "-view", "View") as found,
          mounted_by("BuildKit", host.containerd, found, False) as root):
        check_numbers(root)


def test_layer_above_those_of_another_worker(scene, host):
    """The new worker learns where the numbers of the mounted layers end, and leaves their mounts alone."""
    base = scene.image(linked_layer(scene, "a", 50), linked_layer(scene, "b", 50))
    host.containerd.pull(base)
    host.replace_worker()
    host.await_agent()
    mounts = host.log("chunkgate").count("mounted")
    image = scene.image(*base.layers, linked_layer(scene, "c", 50))
    host.containerd.retry(lambda: host.containerd.pull(image))
    with host.containerd.snapshot(image.chains[-1]) as found, host.containerd.mounted(found) as root:
        assert served(found) == [True] * 3
        check_numbers(root)
    assert host.log("chunkgate").count("mounted") == mounts + 1


@pytest.mark.long
@pytest.mark.parametrize(("count", "is_served"), [(128, True), (201, False)])
def test_deep_images(scene, host, count, is_served):
    """128 layers need the most empty file systems. Indexed layers without file data do not count toward the limit of 127."""
    empty = [Layer.of_files({f"srv/{count}-{number}": b""}) for number in range(count - 2)]
    image = scene.image(linked_layer(scene, "a", 5), *empty, scene.base(), is_indexed=True)
    host.containerd.pull(image)
    with host.containerd.snapshot(image.chains[-1]) as found:
        assert served(found) == [is_served] * count
    for has_user_namespace in user_namespaces():
        with host.containerd.container(image, has_user_namespace=has_user_namespace) as container:
            check_numbers(container.root)
