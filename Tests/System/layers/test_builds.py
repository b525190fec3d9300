"""BuildKit makes the same layers as on overlayfs, and finds each step's changes without reading the base."""

import contextlib
import hashlib
import shutil
import tarfile

import pytest
import rig
from rig import docker
from rig.container_host import Host
from rig.cri import Containerd
from rig.memory_registry import Layer

from .scene import MEBIBYTE

pytestmark = pytest.mark.long

STEPS = """FROM {0} AS first
RUN mv /srv/site /srv/old && mv /srv/tool /opt/tool && mv /srv/keep/a /opt/a && ln /opt/a /opt/b
RUN chown -R 1000:1000 /srv/old && chmod 4750 /srv/keep/b
RUN mkdir /srv/site && rm /srv/old/inner/d && mv /srv/old/inner /srv/site/ && echo more >>/srv/site/inner/c && rm /srv/old/one
FROM first
COPY --from=first /srv/site /copy
COPY --link --from=first /opt /linked
RUN --mount=from=first,source=/srv,target=/mnt cp -a /mnt/old /from-mount
RUN chmod g=u /etc/passwd
USER app
RUN id >/tmp/id
"""
LISTING = """cd /; for top in srv opt copy linked from-mount tmp; do find $top; done | sort >/dev/shm/all
xargs stat -c '%n %F %a %u:%g' </dev/shm/all; while read -r name; do [ ! -f $name ] || sha256sum $name; done </dev/shm/all"""
SLOW = "BuildKit has to compare whole trees"


def link(name, target):
    entry = tarfile.TarInfo(name)
    entry.type, entry.linkname, entry.mode = tarfile.LNKTYPE, target, 0o644
    return entry, b""


@pytest.mark.parametrize("has_link", [False, True], ids=["ordinary", "hard link in a renamed directory"])
def test_build(scene, has_link):
    names = ("site/one", "site/inner/c", "site/inner/d", "site/inner/e", "keep/a", "keep/b", "tool")
    entries = [(tarfile.TarInfo(f"srv/{name}"), scene.random.randbytes(70_000)) for name in names]
    files = Layer.of_entries(entries + ([link("srv/site/two", "srv/site/one")] if has_link else []))
    base = scene.image(docker.shell_layer(), files, is_indexed=True).reference

    def built(daemon):
        daemon("pull", "--quiet", base)
        daemon.build("built", STEPS.format(base))
        return daemon("run", "--rm", "--network", "none", "--user", "root", "built", "/bin/sh", "-ec", LISTING), daemon.layers("built")

    with Containerd(scene.disk / f"plain-{has_link}", scene.registry) as containerd, docker.Docker(containerd, []) as daemon:
        their_files, their_layers = built(daemon)
    with Host(scene.disk / f"builder-{has_link}", scene.registry) as host, docker.on_chunkd(host) as daemon:
        our_files, our_layers = built(daemon)
        assert (SLOW in host.log("chunkgate")) == has_link, host.log("chunkgate")
    assert our_files == their_files
    if not has_link:
        assert our_layers == their_layers


@contextlib.contextmanager
def small_disk(directory, image):
    rig.run("sh", "-ec", 'truncate -s 700M "$0"; mkfs.ext4 -q -m0 "$0"; mount -o loop "$0" "$1"', image, directory)
    try:
        yield
    finally:
        if directory.is_mount():
            rig.run("umount", "--lazy", directory)
        image.unlink()


def test_nearly_full_disk(scene):
    """The steps copy no data. The copies that would only make the build faster do not fit."""
    content = scene.random.randbytes(32 * MEBIBYTE)
    base = scene.image(docker.shell_layer(), Layer.of_files({"srv/large": content}), is_indexed=True)
    host = Host(scene.disk / "builder-full", scene.registry)
    with small_disk(host.state, scene.disk / "small.img"), host, docker.on_chunkd(host) as daemon:
        daemon("pull", "--quiet", base.reference)
        daemon.run(base.reference, "cat /srv/large /busybox >/dev/null")
        rig.run("sync", "--file-system", host.state)
        rig.run("fallocate", "-l", shutil.disk_usage(host.state).free - 60 * MEBIBYTE, host.state / "filler")
        steps = ["chown app /srv/large", "mv /srv/large /opt", "sha256sum /opt/large >/opt/sum"]
        dockerfile = "\nRUN ".join([f"FROM {base.reference}", *steps])
        # Docker's export unpacks the file twice, with any snapshotter, so it waits until there is room.
        daemon.build("built", dockerfile, "--output", "type=cacheonly")
        assert shutil.disk_usage(host.state).free > 32 * MEBIBYTE
        (host.state / "filler").unlink()
        daemon.build("built", dockerfile)
        assert daemon.run("built", "cat /opt/sum").split()[0] == hashlib.sha256(content).hexdigest()
        assert SLOW in host.log("chunkgate")
