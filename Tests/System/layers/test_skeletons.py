"""Skeletons give containers the inode numbers of overlayfs, and change nothing else."""

import contextlib
import io
import os
import re
import shutil
import signal
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import rig
from rig import cri
from rig.memory_registry import Layer

from .listing import differences, listing
from .scene import user_namespaces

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
    """Most of these copy no data with `metacopy`."""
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
    # On overlayfs this copies the directory: `directory-rename` in docs/use/limits.md.
    shutil.move(root / "tree", root / "d/tree")


def without_new_numbers(found):
    """overlayfs lists a copied-up file with the number of its copy once that is in a lower directory."""
    return {path: entry | {"inode is as listed": None} for path, entry in found.items()}


def without_devices(found):
    """For a read-only mount of BuildKit: `build-devices` in docs/use/limits.md."""
    return {path: entry | {"is on the root's device": None} for path, entry in found.items()}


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
            seen[-1] = without_devices(seen[-1])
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


def item(name, content=b"", **fields):
    entry = tarfile.TarInfo(name)
    for field, value in fields.items():
        setattr(entry, field, value)
    return entry, content


@pytest.mark.healthy
@pytest.mark.parametrize("is_usable", [True, False], ids=["completed", "discarded"])
def test_drafts(scene, host, is_usable):
    """The skeleton is begun before the layer below has arrived. Later entries change what earlier ones have created."""
    count = 600
    entries = [
        item("shared", type=tarfile.DIRTYPE, mode=0o2775, gid=9), item("shared/inherits", b"a"), item("owned", b"b", uid=5, gid=6),
        item("twice", b"first"), item("twice", b"second", mode=0o600), item("linked", b"c"),
        item("other-name", type=tarfile.LNKTYPE, linkname="linked"), item("through", type=tarfile.SYMTYPE, linkname="shared"),
        item("through/link", b"d"), item("file", b"e"), item("file", type=tarfile.DIRTYPE), item(".wh.base"), item("setuid", mode=0o4755),
        *([] if is_usable else [item("replaced/file", b"f"), item("replaced", b"g")]),
        *(item(f"many/{number}", b"x" * number) for number in range(count))]
    image, released = scene.image(scene.base(), Layer.of_entries(entries)), threading.Event()

    def hold(path):
        # The sample for the layer's key comes first.
        if image.layers[0].digest in path and scene.registry.sampled[image.layers[0].digest]:
            released.wait(cri.TIMEOUT)

    before = len(host.log("chunkgate"))
    with ThreadPoolExecutor() as pool, scene.registry.observing(hold):
        pulled = pool.submit(host.containerd.pull, image)
        try:
            rig.until(cri.TIMEOUT, "the draft is complete", lambda: list(host.state.glob(f"gate/lower/.new-draft-*/many/{count - 1}")))
        finally:
            released.set()
        pulled.result()
    scene.baseline.pull(image)
    with host.containerd.files(image.chains[-1]) as ours, scene.baseline.files(image.chains[-1]) as theirs:
        require_same(listing(ours), listing(theirs))
    drafted = max(map(int, re.findall(r"drafted\W+(\d+)", host.log("chunkgate")[before:])))
    assert drafted >= count if is_usable else drafted == 0


@pytest.mark.healthy
def test_draft_from_an_index(scene, host):
    """The skeleton is built while chunksnap is frozen, and so before containerd can ask for the layer."""
    count = 600
    layer = Layer.of_files({f"lazy/{number}": b"x" * number for number in range(count)})
    image, (chunksnap,) = scene.image(scene.base(), layer, is_indexed=True), host.pids("chunksnap")
    is_frozen = threading.Event()

    def freeze(path):
        if "/referrers/" in path and not is_frozen.is_set():
            is_frozen.set()
            os.kill(chunksnap, signal.SIGSTOP)

    before = len(host.log("chunkgate"))
    with ThreadPoolExecutor() as pool, scene.registry.observing(freeze):
        pulled = pool.submit(host.containerd.pull, image)
        try:
            rig.until(cri.TIMEOUT, "the draft is complete",
                      lambda: len(list(host.state.glob("gate/lower/.new-draft-*/lazy/*"))) == count)
        finally:
            is_frozen.set()
            os.kill(chunksnap, signal.SIGCONT)
        pulled.result()
    scene.baseline.pull(image)
    with host.containerd.files(image.chains[-1]) as ours, scene.baseline.files(image.chains[-1]) as theirs:
        require_same(listing(ours), listing(theirs))
    assert max(map(int, re.findall(r"drafted\W+(\d+)", host.log("chunkgate")[before:]))) == count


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
            lowers = [Path(path) for path in cri.lower_directories(found, with_skeletons=True)]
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
    """The file is copied up without its data, so containerd 2.3 must not read it from the upper directory."""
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
        assert (mounts(containerd)[-1].type == "overlay") == (containerd is scene.baseline)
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
        rig.until(cri.TIMEOUT, "the path is back", lambda: os.path.exists(found.source))
        with mounted_by("BuildKit", host.containerd, found, True) as root:
            assert listing(root) == before
    host.await_agent()


def test_file_that_no_skeleton_can_hold(scene, host):
    """ext4 has one block for the attributes of a file."""
    entry = tarfile.TarInfo("large")
    entry.pax_headers = {"SCHILY.xattr.user.large": "x" * 20_000}
    image = scene.image(scene.base(), Layer.of_entries([(entry, b"content")]))
    host.containerd.pull(image)
    with host.containerd.files(image.chains[-1]) as root:
        assert (root / "large").read_bytes() == b"content" and os.getxattr(root / "large", "user.large") == b"x" * 20_000
        assert (root / "base").stat().st_ino < 1 << 32
    report = rig.run("sh", "-c", '"$@" || :', "-", *host.command("chunkctl", "doctor", "--config", host.config))
    assert "inode numbers" in report, report


def skeleton_of(host, image):
    with host.containerd.snapshot(image.chains[-1]) as found:
        return Path(cri.lower_directories(found, with_skeletons=True)[0].replace("\\", ""))


def test_unsynced_skeletons(scene, host):
    """A power cut can keep a file's size and lose its mark. A new worker alone loses nothing, and a container may use them."""
    image = pull(scene, host)
    host.await_complete(image)
    with scene.baseline.files(image.chains[-1]) as root:
        expected = listing(root)
    with host.containerd.files(image.chains[-1]) as root:
        skeleton = skeleton_of(host, image)
        built = skeleton.stat().st_ctime_ns
        host.replace_worker()
        assert host.containerd.retry(lambda: skeleton_of(host, image)).stat().st_ino == skeleton.stat().st_ino
        require_same(listing(root), expected)
    host.power_off()
    # On a slow machine it may have been synced meanwhile, and then no power cut damages it.
    if skeleton.stat().st_ctime_ns == built:
        os.removexattr(skeleton / "d/kept", "trusted.overlay.metacopy")
    host.power_on()
    with host.containerd.files(image.chains[-1]) as root:
        require_same(listing(root), expected)
    # As after an upgrade from a release without skeletons.
    shutil.rmtree(skeleton)
    with host.containerd.files(image.chains[-1]) as root:
        require_same(listing(root), expected)
