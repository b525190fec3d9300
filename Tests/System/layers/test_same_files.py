"""Containers see what they see on overlayfs, whichever of their layers chunkd serves."""

import io
import itertools
import tarfile
from pathlib import Path

import pytest
from rig import cri
from rig.memory_registry import Layer

from .listing import differences, listing
from .scene import served, user_namespaces
from .stacks import Generator

pytestmark = pytest.mark.healthy


def pull_mixed(scene, host, layers, plan, **config):
    """Pulls longer and longer prefixes, so that chunkd serves the layers for which `plan` is true. Returns the whole image."""
    end = 0
    for is_served, group in itertools.groupby(plan):
        end += len(list(group))
        image = scene.image(*layers[:end], repository=None if is_served else "unpacked/app",
                            is_indexed=is_served and scene.random.random() < 0.25, **config)
        host.containerd.pull(image)
    scene.baseline.pull(image)
    return image


def describe(layers, plan):
    for number, (layer, is_served) in enumerate(zip(layers, plan, strict=True)):
        yield f"layer {number}, {'served' if is_served else 'unpacked'}:"
        with tarfile.open(fileobj=io.BytesIO(layer.blob)) as tar:
            for entry in tar:
                xattrs = [name.removeprefix("SCHILY.xattr.") for name in entry.pax_headers if name.startswith("SCHILY")]
                yield f"    {entry.type.decode()} {entry.mode:04o} {entry.uid}:{entry.gid} {entry.name} {entry.linkname} {xattrs or ''}"


def compare(ours, theirs, layers, plan):
    found = list(differences(listing(ours), listing(theirs)))
    assert not found, "\n".join([*itertools.islice(describe(layers, plan), 120), *found[:20]])


def test_random_stacks(scene, host):
    # A snapshot stays as it was first made, and stacks can begin with the same empty layers.
    known = {}
    for _ in range(scene.stacks):
        layers = Generator(scene.random).stack(scene.random.randint(1, 7))
        share = scene.random.choice((0.5, 0.7, 1))
        plan = [known.setdefault(chain, scene.random.random() < share) for chain in scene.image(*layers).chains]
        image = pull_mixed(scene, host, layers, plan)
        chain = image.chains[-1]
        with host.containerd.snapshot(chain) as found, host.containerd.mounted(found) as ours, scene.baseline.files(chain) as theirs:
            assert served(found) == plan, f"expected {plan}: {found}"
            compare(ours, theirs, layers, plan)
            # containerd does not tell of an image whose layers it already has.
            if plan[-1] and (summary := host.images().get(image.manifest)):
                compare(summary["mountPath"], theirs, layers, plan)


def test_containers(scene, host):
    plans = [[True] * 5, [False, False, True, True, True], [True, False, True, True, False]]
    plans += [[scene.random.random() < 0.6 for _ in range(6)] for _ in range(scene.stacks // 25)]
    for plan in plans:
        compare_containers(scene, host, len(plan), plan, user_namespaces()[-1:])


def test_link_behind_a_chain_of_links(scene, host):
    """An intended difference: only with chunkd does the entry's own path lead to the file."""
    entries = []
    for name, target in {"real/deep/up": "../other", "second": "real/deep", "first": "second"}.items():
        link = tarfile.TarInfo(name)
        link.type, link.linkname = tarfile.SYMTYPE, target
        entries.append((link, b""))
    image = pull_mixed(scene, host, [scene.base(), Layer.of_entries([*entries, (tarfile.TarInfo("first/up/file"), b"data")])], [True] * 2)
    with host.containerd.files(image.chains[-1]) as ours, scene.baseline.files(image.chains[-1]) as theirs:
        assert (ours / "first/up/file").read_bytes() == (theirs / "other/file").read_bytes() == b"data"
        assert not (theirs / "first/up/file").exists()


def test_single_layer(scene, host):
    """containerd maps the owners of a single lower directory in another way."""
    image = scene.image(scene.base())
    host.containerd.pull(image)
    for has_user_namespace in user_namespaces():
        with host.containerd.container(image, has_user_namespace=has_user_namespace) as container:
            scene.check_files(container.root, image.layers)
            assert host.containerd.execute(container, "/busybox", "stat", "-c", "%u:%g", "/", "/base").split() == ["0:0", "0:0"]


def volume_layer(scene):
    entries = [(tarfile.TarInfo("volume"), b""), (tarfile.TarInfo("volume/file"), scene.random.randbytes(5000))]
    entries[0][0].type = tarfile.DIRTYPE
    for entry, _ in entries:
        entry.uid, entry.gid, entry.mode = 999, 998, 0o750
    return Layer.of_entries(entries)


def compare_containers(scene, host, depth, plan, user_namespaces):
    """The stack begins with busybox and has the image's VOLUME at a random place."""
    layers = [scene.base(), *Generator(scene.random).stack(depth - 2)]
    layers.insert(scene.random.randint(1, len(layers)), volume_layer(scene))
    image = pull_mixed(scene, host, layers, plan, Volumes={"/volume": {}})
    with host.containerd.snapshot(image.chains[-1]) as found:
        assert served(found) == plan, f"expected {plan}: {found}"
    if plan[-1]:
        with scene.baseline.files(image.chains[-1]) as theirs:
            compare(host.images()[image.manifest]["mountPath"], theirs, layers, plan)
    for has_user_namespace in user_namespaces:
        with (host.containerd.container(image, has_user_namespace=has_user_namespace) as ours,
              scene.baseline.container(image, has_user_namespace=has_user_namespace) as theirs):
            compare(ours.root, theirs.root, layers, plan)
            compare(*(Path(f"/proc/{container.pid}/root/volume") for container in (ours, theirs)), layers, plan)
            assert (ours.root / "busybox").stat().st_uid == (cri.MAPPED_ROOT if has_user_namespace else 0)
            script = "stat -c %u:%g /base /volume/file; echo changed >>/base; stat -c %u:%s /base"
            assert host.containerd.execute(ours, "/busybox", "sh", "-ec", script).split() == ["0:0", "999:998", "0:10008"]


def test_127_layers(scene, host):
    unpacked = scene.random.sample(range(127), 2)
    compare_containers(scene, host, 127, [number not in unpacked for number in range(127)], user_namespaces())
