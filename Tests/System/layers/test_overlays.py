"""A container's overlay behaves as on unpacked layers, for its programs and for the tools that read its directories."""

import contextlib
import errno
import io
import mmap
import os
import shutil
import tarfile
from pathlib import Path

import pytest
import rig
from rig import cri
from rig.memory_registry import Layer

from .listing import differences, listing
from .scene import served, user_namespaces

# More than the 256 bytes that overlayfs records by default for a renamed file.
DEEP = "/".join(["n" * 100] * 4)
NAMES = ["d/mode", "d/owner", "d/moved", "d/linked", "d/written", "d/gone", "d/kept", "tree/sub/file", "tree/sub/gone",
         f"{DEEP}/moved", f"{DEEP}/linked"]
BUILDKIT_OPTIONS = {"index", "lowerdir", "redirect_dir"}


def pull(scene, host, *more):
    files = Layer.of_files({name: scene.random.randbytes(5000) for name in NAMES})
    image = scene.image(scene.base(), files, *more, is_indexed=True)
    for containerd in (host.containerd, scene.baseline):
        containerd.pull(image)
    return image


def require_same(ours, theirs):
    found = list(differences(ours, theirs))
    assert not found, "\n".join(found[:20])


def change(root):
    os.chmod(root / "d/mode", 0o600)
    os.chown(root / "d/owner", 5, 6)
    for number, directory in enumerate(("d", DEEP)):
        os.rename(root / directory / "moved", root / f"moved-{number}")
        os.link(root / directory / "linked", root / f"linked-{number}")
    with (root / "d/written").open("r+b") as file:
        file.write(b"new")
    os.utime(root / "d/written", (7, 7))
    os.unlink(root / "d/gone")
    os.unlink(root / "tree/sub/gone")
    # overlayfs refuses to rename a lower directory, so this copies it.
    shutil.move(root / "tree", root / "d/tree")


def without_new_numbers(found):
    """overlayfs lists a copied-up file with the number of its copy once that is in a lower directory."""
    return {path: entry | {"inode is as listed": None} for path, entry in found.items()}


@contextlib.contextmanager
def mounted_by(client, containerd, found, is_writable):
    if client == "BuildKit" and found.type == "overlay":
        found.options.append("redirect_dir=off")
    with containerd.mounted(found, is_writable) as root:
        yield root


def key_of(client, scene):
    return "".join(scene.random.choices("0123456789abcxyz", k=25 if client == "BuildKit" else 64))


def ctr(containerd, *arguments):
    return ["ctr", "-a", containerd.directory / "sock", "-n", "k8s.io", "snapshots", "--snapshotter", containerd.snapshotter, *arguments]


def layer_of(containerd, key):
    """What containerd's diff service makes of a snapshot."""
    path = containerd.directory / "diff.tar"
    rig.run("sh", "-c", '"$@" >"$0"', path, *ctr(containerd, "diff", "--media-type", "application/vnd.oci.image.layer.v1.tar", key))
    with tarfile.open(fileobj=io.BytesIO(path.read_bytes())) as tar:
        return [(entry.name, entry.type, entry.mode, entry.uid, entry.gid, entry.linkname, entry.isreg() and tar.extractfile(entry).read())
                for entry in tar]


@pytest.mark.healthy
def test_commits(scene, host):
    """A snapshot is changed, compared with its parent, committed, and used as a parent."""
    def history(containerd, client):
        key, name = key_of(client, scene), key_of(client, scene)
        labels = {"containerd.io/gc.root": "test"}
        response = containerd.snapshots("Prepare", "PrepareRequest", key=key, parent=image.chains[-1], labels=labels)
        with mounted_by(client, containerd, cri.messages()["MountsResponse"].FromString(response).mounts[0], True) as root:
            change(root)
            seen = [listing(root)]
        layer = layer_of(containerd, key)
        rig.run(*ctr(containerd, "commit", name, key))
        for method, child in (("Prepare", key_of(client, scene)), ("View", name + ("-view" if client == "BuildKit" else "-1"))):
            with containerd.snapshot(name, child, method) as found, mounted_by(client, containerd, found, False) as root:
                seen.append(without_new_numbers(listing(root)))
        if client == "BuildKit":
            # These are the options with which it finds a step's changes in the first lower directory.
            assert found.type == "overlay" and {option.partition("=")[0] for option in found.options} <= BUILDKIT_OPTIONS
        containerd.snapshots("Remove", "KeyRequest", key=name)
        return seen, layer

    image = pull(scene, host)
    # overlayfs goes first. Its views have only relative paths, which chunkgate could take for users of a snapshot that it removes.
    expected = {client: history(scene.baseline, client) for client in ("containerd", "BuildKit")}
    for client, (theirs, their_layer) in expected.items():
        ours, our_layer = history(host.containerd, client)
        for pair in zip(ours, theirs, strict=True):
            require_same(*pair)
        assert our_layer == their_layer, f"{client}: {[entry[:6] for entry in set(our_layer) ^ set(their_layer)]}"


@pytest.mark.healthy
def test_mapping_after_chown(scene, host):
    """A database maps its file read-only, and another process writes to it."""
    chain = pull(scene, host).chains[-1]
    for containerd in (scene.baseline, host.containerd):
        with containerd.snapshot(chain) as found, containerd.mounted(found, True) as root:
            change(root)
            for name in ("d/mode", "d/owner", "moved-0", "linked-0"):
                with (root / name).open("rb") as reader, mmap.mmap(reader.fileno(), 0, prot=mmap.PROT_READ) as mapping:
                    with (root / name).open("r+b") as writer:
                        writer.write(b"committed")
                    assert mapping[:9] == b"committed", name


def upper_directory(found):
    return next(Path(option.removeprefix("upperdir=")) for option in found.options if option.startswith("upperdir="))


@pytest.mark.healthy
def test_copy_of_the_upper_directory(scene, host):
    """Checkpoint tools archive it."""
    def copied(containerd):
        with containerd.snapshot(chain) as found, containerd.mounted(found, True) as root:
            change(root)
            upper = upper_directory(found)
            return {path.relative_to(upper): path.read_bytes() for path in upper.rglob("*") if path.is_file()}

    chain = pull(scene, host).chains[-1]
    assert copied(host.containerd) == copied(scene.baseline)


@pytest.mark.healthy
def test_scanner_with_its_own_options(scene, host):
    """It mounts the lower directories of a container or a view, which are one for each layer and then empty ones."""
    image = pull(scene, host)
    with scene.baseline.files(image.chains[-1]) as root:
        expected = {name: (root / name).read_bytes() for name in NAMES}
    for method in ("Prepare", "View"):
        with host.containerd.snapshot(image.chains[-1], method=method) as found:
            assert len(cri.layer_directories(found)) == len(image.layers)
            assert not any(os.listdir(path) for path in cri.lower_directories(found)[len(image.layers):])
            assert {option.partition("=")[0] for option in found.options} - {"index", "xino", "lowerdir"} == (
                {"upperdir", "workdir"} if method == "Prepare" else set())
            found.options[:] = [found.options[-1]]
            with host.containerd.mounted(found) as root:
                assert {name: (root / name).read_bytes() for name in NAMES} == expected


def numbers(root):
    return {path.relative_to(root): path.lstat().st_ino for path in root.rglob("*")}


def test_stable_numbers(scene, host):
    """They survive a copy-up, the kernel's forgetting of the files, a new worker and a reboot. A new link has its file's."""
    image = pull(scene, host, Layer.of_files({"top": b"1"}))
    host.await_complete(image)

    def current():
        response = host.containerd.retry(lambda: host.containerd.snapshots("Mounts", "KeyRequest", key="stable"))
        with host.containerd.mounted(cri.messages()["MountsResponse"].FromString(response).mounts[0], True) as root:
            return numbers(root)

    with host.containerd.snapshot(image.chains[-1], "stable") as found:
        with host.containerd.mounted(found, True) as root:
            expected = numbers(root)
            for name in ("d/mode", "base"):
                (root / name).chmod(0o600)
            for name, link in (("d/linked", "link-1"), ("top", "link-2")):
                os.link(root / name, root / link)
                expected[Path(link)] = expected[Path(name)]
            assert numbers(root) == expected
        assert current() == expected
        host.replace_worker()
        assert current() == expected
        host.power_off()
        host.power_on()
        assert current() == expected


def test_layer_outlives_its_snapshot(scene, host):
    """Only an open file still uses it, on an overlay that is in no mount table."""
    image = pull(scene, host)
    host.await_complete(image)
    with host.containerd.snapshot(image.chains[-1]) as found, host.containerd.mounted(found) as root:
        expected = (root / "d/kept").stat().st_size
        directory = os.open(root / "d", os.O_DIRECTORY)
        rig.run("umount", "--lazy", root)
    try:
        host.containerd.remove_all()
        assert host.stored() and len(Path(f"/proc/self/fd/{directory}/kept").read_bytes()) == expected
    finally:
        os.close(directory)
    rig.until(cri.TIMEOUT, "the layers are removed", lambda: not host.stored() + host.mounts())


@pytest.mark.healthy
def test_read_only_mount_of_a_step(scene, host):
    """For `RUN --mount=from=STAGE`, BuildKit turns the upper directory of the stage's last step into a lower one."""
    with host.containerd.snapshot(pull(scene, host).chains[-1], key_of("BuildKit", scene)) as found:
        with mounted_by("BuildKit", host.containerd, found, True) as root:
            for number in range(50):
                (root / f"d/new-{number}").write_bytes(b"%d" % number)
            expected = listing(root / "d")
        lowers = ":".join([str(upper_directory(found)), *cri.lower_directories(found)])
        others = [option for option in found.options if not option.startswith(("upperdir=", "workdir=", "lowerdir="))]
        found.options[:] = [*others, f"lowerdir={lowers}"]
        # It does not ask for a read-only mount.
        with host.containerd.mounted(found, True) as root, host.containerd.mounted(found, True) as second:
            require_same(listing(root / "d"), expected)
            for place in (root, second):
                with pytest.raises(OSError, match=os.strerror(errno.EROFS)):
                    (place / "written").touch()


@pytest.mark.healthy
def test_attributes_of_overlayfs(scene, host):
    """An image cannot make a file or a directory show another one."""
    entries = [(tarfile.TarInfo(name), content) for name, content in (("redirected", b""), ("stub", b"x" * 5000), ("d", b""))]
    entries[2][0].type = tarfile.DIRTYPE
    for (entry, _), target in zip(entries, ("/d/kept", "/d/kept", f"/{DEEP[:100]}"), strict=True):
        marks = {"metacopy": "", "redirect": target, "opaque": "y", "whiteout": "y"}
        entry.pax_headers = {f"SCHILY.xattr.trusted.overlay.{name}": value for name, value in marks.items()}
    chain = pull(scene, host, Layer.of_entries(entries)).chains[-1]
    with host.containerd.files(chain) as ours, scene.baseline.files(chain) as theirs:
        require_same(listing(ours), listing(theirs))


@pytest.mark.healthy
def test_reading_without_a_mount(scene, host):
    """containerd 2.3 and image scanners take each file from the first lower directory that has it."""
    def read(containerd):
        with containerd.snapshot(image.chains[-1]) as found:
            lowers = [Path(path) for path in cri.lower_directories(found)]
            assert all(lower.is_dir() for lower in lowers)
            return [next(lower / name for lower in lowers if (lower / name).exists()).read_bytes() for name in ("base", *NAMES)]

    image = pull(scene, host)
    assert read(host.containerd) == read(scene.baseline)


@pytest.mark.healthy
@pytest.mark.parametrize("user", ["app", "1234"])
def test_users(scene, host, user):
    """The image's users are behind a link into another layer."""
    link = tarfile.TarInfo("etc/passwd")
    link.type, link.linkname = tarfile.SYMTYPE, "../store/users"
    files = Layer.of_files({"store/users": b"app:x:1234:1235::/:/busybox\n", "etc/group": b"app:x:1235:\nvideo:x:44:app\n"})
    image = scene.image(scene.base(), files, Layer.of_entries([(link, b"")]), is_indexed=True, User=user)
    for containerd in (scene.baseline, host.containerd):
        containerd.pull(image)
        for has_user_namespace in user_namespaces():
            with containerd.container(image, has_user_namespace=has_user_namespace) as container:
                assert containerd.execute(container, "/busybox", "id") == "uid=1234(app) gid=1235(app) groups=44(video),1235(app)\n"


@pytest.mark.healthy
@pytest.mark.parametrize("name", ["etc/passwd", "etc/group", "store/users"])
def test_users_after_chmod(scene, host, name):
    """containerd 2.3 reads the file from the upper directory."""
    files = {"etc/passwd": b"app:x:1234:1235::/:/busybox\n", "etc/group": b"app:x:1235:\nvideo:x:44:app\n"}
    links = []
    if name not in files:
        files[name] = files.pop("etc/passwd")
        link = tarfile.TarInfo("etc/passwd")
        link.type, link.linkname = tarfile.SYMTYPE, f"../{name}"
        links = [Layer.of_entries([(link, b"")])]
    base = scene.image(scene.base(), Layer.of_files(files), *links, is_indexed=True)
    built = scene.image(*base.layers, Layer.of_files({name: files[name]}), User="1234")

    def mounts(containerd):
        return cri.messages()["MountsResponse"].FromString(containerd.snapshots("Mounts", "KeyRequest", key="step")).mounts

    for containerd in (scene.baseline, host.containerd):
        containerd.pull(base)
        containerd.snapshots("Prepare", "PrepareRequest", key="step", parent=base.chains[-1], labels={"containerd.io/gc.root": "test"})
        (overlay,) = mounts(containerd)
        with containerd.mounted(overlay, True) as root:
            (root / name).chmod(0o664)
        assert list(mounts(containerd)) == [overlay]
        rig.run(*ctr(containerd, "commit", built.chains[-1], "step"))
        containerd.pull(built)
        for has_user_namespace in user_namespaces():
            with containerd.container(built, has_user_namespace=has_user_namespace) as container:
                assert containerd.execute(container, "/busybox", "id") == "uid=1234(app) gid=1235(app) groups=44(video),1235(app)\n"
                assert (container.root / name).stat().st_mode & 0o777 == 0o664
        rig.run(*ctr(containerd, "label", built.chains[-1], "containerd.io/gc.root="))


@pytest.mark.healthy
def test_users_behind_an_absolute_link(scene, host):
    """containerd 2.3 follows such a link only if it does not have to mount the overlay."""
    link = tarfile.TarInfo("etc")
    link.type, link.linkname = tarfile.SYMTYPE, "/real"
    files = Layer.of_files({"real/passwd": b"app:x:1234:1235::/:/busybox\n", "real/group": b"app:x:1235:\n"})
    image = scene.image(scene.base(), files, Layer.of_entries([(link, b"")]), is_indexed=True, User="app")
    for containerd in (scene.baseline, host.containerd):
        containerd.pull(image)
        for has_user_namespace in user_namespaces():
            with containerd.container(image, has_user_namespace=has_user_namespace) as container:
                assert containerd.execute(container, "/busybox", "id") == "uid=1234(app) gid=1235(app) groups=1235(app)\n"


def test_mount_of_buildkit_outlives_the_worker(scene, host):
    """BuildKit asks once for a snapshot's mount, and keeps the answer."""
    image = pull(scene, host)
    with host.containerd.snapshot(image.chains[-1], key_of("BuildKit", scene)) as found:
        with mounted_by("BuildKit", host.containerd, found, True) as root:
            host.replace_worker(upgrade=True)
            change(root)
            before = listing(root)
        with mounted_by("BuildKit", host.containerd, found, True) as root:
            assert listing(root) == before
    host.await_agent()


def test_large_attributes(scene, host):
    """They fill more than the 64 KiB that an inode has to itself, and more than ext4 could store."""
    entry = tarfile.TarInfo("large")
    entry.pax_headers = {f"SCHILY.xattr.user.{name}": name * 40_000 for name in "xy"}
    image = scene.image(scene.base(), Layer.of_entries([(entry, b"content"), (tarfile.TarInfo("next"), b"other")]))
    host.containerd.pull(image)
    with host.containerd.files(image.chains[-1]) as root:
        assert (root / "large").read_bytes() == b"content" and (root / "next").read_bytes() == b"other"
        assert [os.getxattr(root / "large", f"user.{name}") for name in "xy"] == [b"x" * 40_000, b"y" * 40_000]
        assert all(entry["inode is distinct as a double"] for entry in listing(root).values())


def test_layer_that_cannot_be_mounted(scene, host):
    """containerd unpacks it, and `explain` says why."""
    image = scene.image(scene.base(), scene.layer("app"), is_indexed=True)
    links = host.state / "gate/lower"
    links.mkdir(exist_ok=True)
    rig.run("chattr", "+i", links)
    try:
        host.containerd.pull(image)
    finally:
        rig.run("chattr", "-i", links)
    with host.containerd.snapshot(image.chains[-1]) as found:
        assert served(found) == [False, False] and "xino=on" not in found.options
    scene.check_start(host, image)
    rig.until(cri.TIMEOUT, "the reason is known", lambda: "Operation not permitted" in host.text("explain", image.reference))
