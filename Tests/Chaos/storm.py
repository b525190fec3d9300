"""Kills a process of several nodes over and over while golden readers read their images."""

import os
import random
import signal
import threading
import time

import rig
from reading import Reading, total

# Seconds between two images that come to a node.
TURNS = (1, 4)
# Readers of a node, and the milliseconds that each rests after a read: the processors are for the killed.
READERS, REST = 2, 100
LOOK_EVERY = 10


class StormyReading(Reading):
    """Images leave the node in a pause of the storm: the gate keeps one whose unmount it was not told of, so no more would be absent."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.pause = threading.Lock()

    def remove(self, tree):
        with self.pause:
            rig.until(60, "chunkd is back", self.node.is_connected)
            super().remove(tree)


class Storm:
    def __init__(self, kill, wanted, pool, machines, seed):
        """`kill` waits a while, and kills a process of a node while it holds the lock that it is given."""
        self.kill, self.wanted, self.seed = kill, wanted, seed
        self.readings = [StormyReading(node, pool, f"{seed} {at}", READERS, REST) for at, node in enumerate(machines)]
        self.lock, self.done, self.failure = threading.Lock(), 0, None
        self.over = threading.Event()

    def work(self, reading, chance):
        try:
            while not self.over.is_set():
                self.kill(reading.node, chance, reading.pause)
                with self.lock:
                    self.done += 1
                    if self.done >= self.wanted:
                        self.over.set()
        except (rig.Failed, OSError) as failure:
            self.failure = failure
            self.over.set()

    def run(self, interrupted, look):
        """Until all are killed, or something is wrong, or an interrupt; `look` is given the findings every ten seconds and at the end."""
        for reading in self.readings:
            reading.begin()
            reading.keep_turning(*TURNS)
        threads = [threading.Thread(target=self.work, args=(reading, random.Random(f"{self.seed} kills {at}")), daemon=True)
                   for at, reading in enumerate(self.readings)]
        for thread in threads:
            thread.start()
        began = time.monotonic()
        try:
            while not self.over.wait(1):
                if interrupted.is_set():
                    break
                if time.monotonic() - began > LOOK_EVERY:
                    began = time.monotonic()
                    look(self.findings())
                    if self.findings()["hung"]:
                        break
                    for reading in self.readings:
                        reading.check()
        finally:
            self.over.set()
        for thread in threads:
            thread.join(60)
        if self.failure and not interrupted.is_set():
            raise rig.Failed(f"after {self.done} kills: {self.failure}")
        for reading in self.readings:
            reading.end.set()
        # All killing is over: a read that still waits hangs.
        waiting = []
        for _ in range(600):
            waiting = [wait for reading in self.readings for wait in reading.waits() if wait > 5]
            if not waiting:
                break
            time.sleep(0.1)
        found = self.findings(rig.say)
        found["hung"] = max(found["hung"], len(waiting))
        look(found)
        for reading in self.readings:
            reading.stop()
        return found

    def findings(self, say=lambda line: None):
        found = total(self.readings, say)
        found["kills"] = self.done
        found["mounts"] = sum(reading.mounts for reading in self.readings)
        return found


def kill_chunkd(node, chance, pause):
    """At any moment of its life: while it starts, connects, or fetches. One in five lives long enough for a mount."""
    time.sleep(chance.uniform(0, 0.4) if chance.random() < 0.8 else chance.uniform(1, 3))
    with pause:
        node.agent.kill()
        node.begin_agent()


def kill_worker(node, chance, pause):
    """Not so often that the keeper makes pauses."""
    time.sleep(chance.uniform(2.5, 4.5))
    with pause:
        for worker in node.gate.children():
            os.kill(worker, signal.SIGKILL)


def summary(found):
    """One line of what a storm has found so far."""
    return (f"{found['kills']:,} kills, {found['mounts']:,} mounts, {found['reads']:,} reads, {found['bytes'] >> 20:,} MiB; "
            f"{found['wrong']} wrong, {found['zeros']} zeros, {found['hung']} hung, {found['unexplained']} errors; "
            f"longest wait {found['longest']:.1f} s")


class Crowd:
    """Readers of one page each, all at once. Each notes when it ended, and whether it got its bytes."""

    def __init__(self, path, source, count):
        self.path, self.source = path, source
        size = os.path.getsize(source)
        self.ends, self.failed = [], 0
        self.threads = [threading.Thread(target=self.read, args=(size // count * at // 4096 * 4096,), daemon=True)
                        for at in range(count)]
        for thread in self.threads:
            thread.start()

    def read(self, offset):
        try:
            file = os.open(self.path, os.O_RDONLY)
            os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)
            found = os.pread(file, 4096, offset)
            ended = time.monotonic()
            os.close(file)
        except OSError:
            found, ended = None, time.monotonic()
        with open(self.source, "rb") as file:
            file.seek(offset)
            self.failed += found != file.read(4096)
        self.ends.append(ended)

    def wait(self, seconds):
        rig.until(seconds, f"{len(self.threads)} readers end", lambda: len(self.ends) == len(self.threads))


class Steady:
    """One reader of pages that are here, each by way of chunkgate; its longest wait in seconds."""

    def __init__(self, path):
        self.longest, self.reads, self.over = 0.0, 0, threading.Event()
        self.thread = threading.Thread(target=self.read, args=(path,), daemon=True)
        self.thread.start()

    def read(self, path):
        file, chance = os.open(path, os.O_RDONLY), random.Random(1)
        os.posix_fadvise(file, 0, 0, os.POSIX_FADV_RANDOM)
        pages = os.fstat(file).st_size // 4096
        while not self.over.is_set():
            offset = chance.randrange(pages) * 4096
            os.posix_fadvise(file, offset, 4096, os.POSIX_FADV_DONTNEED)
            began = time.monotonic()
            os.pread(file, 4096, offset)
            self.longest = max(self.longest, time.monotonic() - began)
            self.reads += 1
        os.close(file)

    def stop(self):
        self.over.set()
        self.thread.join()
