"""A disk for containerd."""

import os

import rig


class Disk:
    """A new ext4 with a journal, as nodes have it. Without one, which the machine's own disk may not have, the kernel steps
    over each inode that was deleted in the last minutes, and mkdir(2) takes up to ten times as long after many deletions."""

    SIZE = 24 << 30
    # For mkfs.ext4.
    OPTIONS = ()

    def __init__(self, directory):
        self.directory = directory

    def __enter__(self):
        image = self.directory + ".img"
        self.unmount()  # what a run that was killed has left
        os.makedirs(self.directory, exist_ok=True)
        with open(image, "wb") as file:
            file.truncate(self.SIZE)
        try:
            rig.run("mkfs.ext4", "-q", "-F", "-E", "lazy_itable_init=0,lazy_journal_init=0", *self.OPTIONS, image)
            device = rig.run("losetup", "--find", "--show", "--direct-io=on", image).strip()
        finally:
            os.remove(image)
        try:
            rig.run("mount", device, self.directory)
        finally:
            # Gone with its last user.
            rig.run("losetup", "--detach", device)
        return self

    def unmount(self):
        while os.path.ismount(self.directory):
            rig.run("umount", "--lazy", self.directory)

    def __exit__(self, *_):
        self.unmount()
        os.rmdir(self.directory)
