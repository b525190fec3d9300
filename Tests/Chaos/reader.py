#!/usr/bin/env python3
"""Reads mounted images in every way a program can, and compares each read with the source.

    reader.py SEED REPORT TREES STATE REST

Runs until it is killed, and rests REST milliseconds after each read. STATE is the node's state directory. TREES is a file with a line for each
image: where it is mounted, its source, and its number in kinds.TITLES. The file may be replaced at any time; a tree that it no longer names may go
while it is read. REPORT is a file of one line per finding or cold read, after the heartbeat: when the read under way began (0 between reads), the
longest read so far, killed readers, and then reads and bytes for each title, as 8-byte numbers, times in microseconds of CLOCK_MONOTONIC.
"""

import errno
import mmap
import os
import random
import signal
import struct
import subprocess
import sys
import time

from kinds import TITLES
from residency import is_cold

PAGE = 4096
HEARTBEAT = struct.Struct(f"<{3 + 2 * len(TITLES)}Q")
# Statuses of a child that compared a mapped page, beside numbers of errors.
WRONG, ZEROS = 200, 201


def now():
    return time.monotonic_ns() // 1000


class Reader:
    def __init__(self, seed, report, trees, state):
        self.random = random.Random(seed)
        self.trees, self.state = trees, state
        self.report = os.open(report, os.O_RDWR | os.O_APPEND)
        self.heart = mmap.mmap(self.report, HEARTBEAT.size)
        self.longest = self.kills = 0
        self.reads, self.bytes = [0] * len(TITLES), [0] * len(TITLES)
        # When the read under way found a part of its data missing from the disk.
        self.cold_since = None

    def beat(self, since):
        self.heart[:] = HEARTBEAT.pack(since, self.longest, self.kills, *self.reads, *self.bytes)

    def pairs(self):
        with open(self.trees, encoding="utf-8") as file:
            return [tuple(line.split()) for line in file]

    def note(self, what, title, path, began):
        os.write(self.report, f"{now() / 1e6:.6f} {what} {title} {began / 1e6:.6f} {path}\n".encode())

    def once(self):
        # Most reads are of the newest image, which is the least complete.
        pairs = self.pairs()
        tree, source, title = self.random.choice(self.random.choice((pairs, pairs[-1:])))
        ways = [self.page, self.page, self.stretch, self.whole, self.mapped, self.after_kill]
        names = sorted(os.listdir(source))
        way = self.random.choice(ways + [self.program] * ("busybox" in names))
        # An image that is unmounted just then is an empty directory.
        self.attempt(way, tree, source, int(title), self.random.choice(names), lambda: tree in [pair[0] for pair in self.pairs()])

    def everything(self, tree, source, title):
        """Compares the names and every byte of an image that stays mounted meanwhile."""
        self.attempt(self.listing, tree, source, title, ".", lambda: True)
        for name in sorted(os.listdir(source)):
            self.attempt(self.whole, tree, source, title, name, lambda: True)

    def attempt(self, way, tree, source, title, name, is_mounted):
        began, self.cold_since, what = now(), None, f"{way.__name__}:{tree}/{name}"
        self.beat(began)
        try:
            count = way(tree, source, name, os.stat(f"{source}/{name}").st_size)
            self.reads[title] += count > 0
            self.bytes[title] += count
            if self.cold_since:
                self.note("cold", title, what, self.cold_since)
        except OSError as error:
            if is_mounted():
                self.note(errno.errorcode.get(error.errno, str(error.errno)), title, what, began)
        except ValueError as difference:
            self.note(str(difference), title, what, began)
        self.longest = max(self.longest, now() - began)
        self.beat(0)

    def probe(self, source, name, start, end):
        if is_cold(self.state, source, name, start, min(end, os.stat(f"{source}/{name}").st_size)):
            self.cold_since = now()

    def listing(self, tree, source, _name, _size):
        if sorted(os.listdir(tree)) != sorted(os.listdir(source)):
            raise ValueError("wrong")
        return 0

    @staticmethod
    def compare(found, expected):
        if found == expected:
            return
        blocks = range(0, len(expected), PAGE)
        zeros = any(expected[b:b + PAGE].strip(b"\0") and not found[b:b + PAGE].strip(b"\0") for b in blocks)
        raise ValueError("zeros" if zeros else "wrong")

    def part(self, path, offset, count, forget=True):
        file = os.open(path, os.O_RDONLY)
        try:
            if forget:  # so that the read reaches the device
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_DONTNEED)
            if count <= PAGE:
                os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)
            found = os.pread(file, count, offset)
            # A read that fails in its middle gives what it has by then; the next one says why.
            while more := found and os.pread(file, count - len(found), offset + len(found)):
                found += more
            return found
        finally:
            os.close(file)

    def read(self, tree, source, name, offset, count):
        expected = self.part(f"{source}/{name}", offset, count, False)
        self.probe(source, name, offset, offset + count)
        self.compare(self.part(f"{tree}/{name}", offset, count), expected)
        return len(expected)

    def page(self, tree, source, name, size):
        return self.read(tree, source, name, self.random.randrange(max(1, size // PAGE)) * PAGE, PAGE)

    def stretch(self, tree, source, name, size):
        return self.read(tree, source, name, self.random.randrange(max(1, size)), self.random.randrange(1, 1 << 20))

    def whole(self, tree, source, name, size):
        return self.read(tree, source, name, 0, size + 1)

    def mapped(self, tree, source, name, size):
        """In a child: a page that cannot be had is a SIGBUS."""
        offset = self.random.randrange(max(1, size // PAGE)) * PAGE
        self.probe(source, name, offset, offset + PAGE)
        child = os.fork()
        if child == 0:
            status = errno.EIO
            try:
                with open(f"{tree}/{name}", "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as pages:
                    pages.madvise(mmap.MADV_RANDOM)
                    found = pages[offset:offset + PAGE]
                expected = self.part(f"{source}/{name}", offset, PAGE, False)
                status = 0 if found == expected else WRONG if found.strip(b"\0") else ZEROS
            except OSError as error:
                status = error.errno
            finally:
                os._exit(status)
        status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if status in (WRONG, ZEROS):
            raise ValueError("zeros" if status == ZEROS else "wrong")
        if status != 0:
            raise OSError(errno.EFAULT if status == -signal.SIGBUS else abs(status), "in a mapping")
        return PAGE

    def after_kill(self, tree, source, name, size):
        """Kills a child while it reads a file that is not in memory, then reads the pages that the child has left."""
        with open(f"{tree}/{name}", "rb", buffering=0) as file:
            child = os.fork()
            if child == 0:
                try:
                    while True:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                        file.seek(0)
                        while file.read(32 * PAGE):
                            pass
                finally:
                    os._exit(0)
        time.sleep(self.random.uniform(0.001, 0.03))
        os.kill(child, signal.SIGKILL)
        self.kills += os.WIFSIGNALED(os.waitpid(child, 0)[1])
        self.probe(source, name, 0, size)
        self.compare(self.part(f"{tree}/{name}", 0, size, False), self.part(f"{source}/{name}", 0, size, False))
        return size

    def program(self, tree, source, _name, _size):
        """Runs the image's own program."""
        self.probe(source, "busybox", 0, PAGE)
        done = subprocess.run([f"{tree}/busybox", "echo", "hello"], check=False, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
        if done.returncode in (-signal.SIGBUS, -signal.SIGSEGV):
            raise OSError(errno.EFAULT, "SIGBUS")
        if done.stdout != b"hello\n":
            raise ValueError("wrong")
        return len(done.stdout)


def main():
    seed, report, trees, state, rest = sys.argv[1:]
    reader = Reader(int(seed), report, trees, state)
    while True:
        reader.once()
        time.sleep(int(rest) / 1000)


if __name__ == "__main__":
    main()
