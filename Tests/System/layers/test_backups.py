"""A backup that honors CACHEDIR.TAG has the files that containers have written, and no image data."""

import shutil

import rig
from rig.container_host import Host
from rig.cri import messages

TAG = "Signature: 8a477f597d28d172789f06886806bc55\n"


def backup(directory, archive):
    rig.run("tar", "-C", directory, "--exclude-caches", "--xattrs", "--xattrs-include=*", "-cf", archive, ".")
    return rig.run("tar", "-tf", archive).splitlines()


def test_backup_and_restore(scene):
    image = scene.image(scene.base(), scene.layer("data"), is_indexed=True)
    archive = scene.disk / "backup.tar"
    with Host(scene.disk / "backed-up", scene.registry) as node:
        # What 0.6.0 leaves, also after a rollback.
        node.power_off()
        leftovers = [node.state / "gate" / name for name in ("CACHEDIR.TAG", "blobs/.old-CACHEDIR.TAG")]
        for path in leftovers:
            path.write_text(TAG)
        node.power_on()
        containerd = node.containerd
        containerd.pull(image)
        containerd.snapshots("Prepare", "PrepareRequest", key="container", parent=image.chains[-1],
                             labels={"containerd.io/gc.root": "test"})

        def mounted():
            found = messages()["MountsResponse"].FromString(containerd.snapshots("Mounts", "KeyRequest", key="container"))
            return containerd.mounted(found.mounts[0], is_writable=True)

        with mounted() as root:
            (root / "orders.db").write_text("written")
            names = backup(node.state / "gate", archive)
        assert any(name.endswith("/fs/orders.db") for name in names)
        data = [name for name in names if name.endswith(("/data", ".erofs"))]
        assert not data, data
        assert not any(path.exists() for path in leftovers)

        node.power_off()
        shutil.rmtree(node.state / "gate")
        (node.state / "gate").mkdir()
        rig.run("tar", "-C", node.state / "gate", "--xattrs", "--xattrs-include=*", "-xf", archive)
        node.power_on()
        with mounted() as root:
            assert (root / "orders.db").read_text() == "written"
            scene.check_files(root, image.layers)
    archive.unlink()
