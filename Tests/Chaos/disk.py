"""The volatile disk of the tests (Tests/Support/TestSupport/FaultyDisk.swift), with ext4 on it."""

import os
import signal
import subprocess
import sys
import textwrap

import rig

PROGRAM = f"{rig.TOP}/Tests/Support/TestSupport/FaultyDiskProgram.swift"


def program():
    """The disk: a Python program that stands in a Swift file."""
    with open(PROGRAM, encoding="utf-8") as file:
        return textwrap.dedent(file.read().split('#"""\n')[1].split('"""#')[0])


class Disk:
    def __init__(self, directory, mounted, mebibytes, seed):
        """`mounted`: where its file system is."""
        self.medium, self.file, self.control = (f"{directory}/{name}" for name in ("medium", "disk", "control"))
        self.log, self.mounted, self.seed = f"{directory}/disk.log", mounted, seed
        os.makedirs(self.control)
        for path, size in ((self.medium, mebibytes << 20), (self.file, 0)):
            with open(path, "wb") as file:
                file.truncate(size)
        rig.run("mkfs.ext4", "-q", "-F", self.medium)
        self.start()

    def start(self):
        self.process = rig.Process(
            [sys.executable, "-c", program(), self.medium, self.file, self.control, str(self.seed)], self.log)
        rig.until(20, "the disk starts", lambda: self.file in rig.mounts_beneath(self.file))
        rig.run("mount", "-o", "loop", self.file, self.mounted)

    def fail(self, *kinds):
        """From now on these requests (`read`, `write`) fail with EIO, and no others."""
        self.tell("fail", " ".join(kinds))

    def cut_power(self):
        """The next write finds it without power: of what was not flushed a random part is on the medium."""
        self.tell("power", "0")

    def tell(self, name, text):
        with open(f"{self.control}/{name}.new", "w") as file:
            file.write(text)
        os.rename(f"{self.control}/{name}.new", f"{self.control}/{name}")

    def pause(self):
        """From now on nothing is answered."""
        os.kill(self.process.pid, signal.SIGSTOP)

    def resume(self):
        os.kill(self.process.pid, signal.SIGCONT)

    def fill(self, ballast):
        """Takes what is free, to the last block, without writing it."""
        size = 64 << 20
        with open(ballast, "wb") as file:
            while size >= 4096:
                try:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
                except OSError:
                    size //= 2

    def stop(self):
        """Unmounts it. All processes with files open there must have ended."""
        for target in (self.mounted, self.file):
            rig.until(30, f"{target} is not in use", lambda: subprocess.run(
                ["umount", target], stderr=subprocess.DEVNULL, check=False).returncode == 0
                or target not in rig.mounts_beneath(target))
        # It ends with its mount.
        self.process.child.wait(10)
        self.process.forget()
        for name in os.listdir(self.control):
            os.unlink(f"{self.control}/{name}")
