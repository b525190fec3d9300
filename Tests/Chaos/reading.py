"""Images that come and go on a node while golden readers compare their bytes, and what the readers found."""

import collections
import contextlib
import math
import os
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import rig
from kinds import TITLES, UNPACKED
from reader import HEARTBEAT, Reader, now
from residency import backing_files, is_complete
from tally import Tally, overlapping

HERE = os.path.dirname(os.path.abspath(__file__))
# Images mounted on a node at once. They are replaced one by one, so that something is always absent.
MOUNTED = 3
# Readers of a node, and the milliseconds that each rests after a read, so that images are incomplete for much of their time.
READERS, REST = 2, 100
# Seconds that an image without readers gets for its hydration.
HYDRATION = 25
# No read may take longer than both of its deadlines together; the rest is for a busy machine.
HUNG = 200
# A mount that fails is repeated for so long: its chunkd may be killed again and again.
PATIENCE = 120
# Seconds after a fault in which it still explains errors.
AFTERMATH = 10


class Tree:
    """An image that is mounted; `top` is what readers are given: the mount, or an overlay on it."""

    def __init__(self, image, route, mount):
        self.image, self.route, self.mount, self.top = image, route, mount, mount
        self.title, self.since = route.title, time.monotonic()
        # Keys of containerd's snapshots. A request that fails may have made one too.
        self.snapshots = []
        self.was_incomplete = False


class Down(Exception):
    """The node has lost its disk, so nothing is tried again before its reboot."""


class Deck:
    """Each card comes once before any comes again, so that short runs see all."""

    def __init__(self, cards, chance):
        self.cards, self.random, self.left = cards, chance, []

    def draw(self, fits):
        """The next card that fits, from the next round if none is left in this one."""
        if not any(map(fits, self.left)):
            self.left += self.random.sample(self.cards, len(self.cards))
        card = next(filter(fits, self.left))
        self.left.remove(card)
        return card


class Reading:
    def __init__(self, node, pool, routes, seed):
        self.node, self.pool = node, pool
        self.random = random.Random(seed)
        self.routes = Deck(routes, self.random)
        self.lazy_routes = Deck([route for route in routes if route.is_lazy], self.random)
        self.unread_routes = Deck(self.lazy_routes.cards, self.random)
        self.directory = f"{node.directory}/reading"
        os.makedirs(self.directory, exist_ok=True)
        self.names = f"{self.directory}/trees"
        # Held while mounts change, or must not.
        self.lock = threading.Lock()
        # Nobody reads `unread`, which leaves it to hydration.
        self.trees, self.unread, self.mounts, self.counts = [], None, 0, collections.Counter()
        # `moving` is being mounted or removed. It stays there when the node goes down meanwhile.
        self.moving, self.is_down = None, False
        # When the mount, verification or removal under way began; infinite between turns.
        self.busy_since = math.inf
        self.reports, self.running = [], []
        self.own_report = self.new_report()
        self.own_reader = Reader(0, self.own_report, self.names, node.state)
        # When faults acted on this node or on its sources, and those that explain errors.
        self.faults, self.excuses = [], []
        self.end, self.thread, self.failure = threading.Event(), None, None
        self.due, self.wanted = threading.Event(), None

    # Images

    def choose(self, deck):
        """An image that is not mounted here, and its route."""
        here = [tree.image for tree in self.trees]

        def free(route):
            return [image for image in self.pool.images if image.kind == route.kind and image not in here]
        route = deck.draw(free)
        return self.random.choice(free(route)), route

    def add(self, image, route):
        """Mounts an image for the readers, with an overlay on every second mount by chunkctl."""
        tree = self.mount(image, route)
        if not route.is_container and self.random.random() < 0.5:
            tree.top = self.overlay(tree.mount)
        self.trees.append(tree)
        self.publish()

    def mount(self, image, route):
        self.mounts += 1
        tree = Tree(image, route, f"{self.node.mounts}/{self.mounts}")
        self.busy_since, self.moving = time.monotonic(), tree
        os.makedirs(tree.mount)
        is_new = image.blob_sizes[-1] not in backing_files(self.node.state)
        self.patiently(lambda: self.try_mount(tree), is_mount=True)
        self.moving = None
        tree.since, tree.was_incomplete = time.monotonic(), not is_complete(self.node.state, image.blob_sizes)
        self.counts[tree.title, "mounts"] += 1
        self.counts[tree.title, "downloads"] += is_new
        return tree

    def try_mount(self, tree):
        unmounted(tree.mount)
        if not tree.route.is_container:
            self.node.control("mount", tree.image.reference, tree.mount, timeout=60)
            return
        self.node.containerd.pull(tree.image.reference)
        tree.snapshots.append(f"container-{self.mounts}-{len(tree.snapshots)}")
        if self.node.containerd.mount(tree.snapshots[-1], tree.image.chain_id, tree.mount):
            tree.title = UNPACKED
            # What containerd unpacks survives a power cut only with its setting image_pull_with_sync_fs, which 1.6 lacks.
            rig.run("sync", "-f", self.node.state)

    def patiently(self, action, is_mount=False):
        """Acts, and again when a fault was in the way, as the kubelet does."""
        end = time.monotonic() + PATIENCE
        while True:
            try:
                return action()
            except rig.Failed as failure:
                with open(f"{self.node.directory}/attempts.log", "a") as file:
                    print(time.strftime("%T"), str(failure).strip(), file=file)
                if self.is_down:
                    raise Down from None
                if time.monotonic() > end:
                    raise
                self.counts["repeated"] += is_mount
                time.sleep(0.2)

    def overlay(self, lower):
        """A container's root file system on an image."""
        parts = [f"{self.directory}/{self.mounts}/{name}" for name in ("upper", "work", "root")]
        for part in parts:
            os.makedirs(part)
        rig.run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={lower},upperdir={parts[0]},workdir={parts[1]}",
                parts[2])
        return parts[2]

    def publish(self):
        with open(self.names + ".new", "w") as file:
            file.writelines(f"{tree.top} {tree.image.source} {TITLES.index(tree.title)}\n" for tree in self.trees)
        os.rename(self.names + ".new", self.names)

    def verify(self, tree):
        self.busy_since = time.monotonic()
        self.own_reader.everything(tree.top, tree.image.source, TITLES.index(tree.title))

    def let_go(self):
        """The oldest image leaves the node, once its readers have ended. A lazy one leaves as incomplete as it is."""
        if not self.trees[0].route.is_lazy:
            self.verify(self.trees[0])
        tree = self.trees.pop(0)
        self.publish()
        self.remove(tree)

    def remove(self, tree):
        """Unmounts an image and has chunkd delete it."""
        self.busy_since, self.moving = time.monotonic(), tree
        if tree.top != tree.mount or tree.route.is_container:
            rig.until(HUNG, f"{tree.top} is left", lambda: unmounted(tree.top))
        if tree.top != tree.mount:
            shutil.rmtree(os.path.dirname(tree.top), ignore_errors=True)
        if tree.route.is_container:
            self.remove_snapshots(tree)
            self.patiently(lambda: self.node.containerd.call("RemoveImage", tree.image.reference))
        else:
            rig.until(HUNG, f"{tree.mount} is left", lambda: self.released(tree.mount))
        os.rmdir(tree.mount)
        self.moving = None
        # If chunkd is unavailable, the next collection deletes it.
        with contextlib.suppress(rig.Failed):
            self.node.call("POST", "/v1/gc", {"dryRun": False})

    def remove_snapshots(self, tree):
        for key in tree.snapshots:
            self.patiently(lambda: self.node.containerd.remove(key))

    def released(self, target):
        """Unmounts as users do, by way of chunkd, which then lets the image go."""
        try:
            self.node.control("umount", target)
        except rig.Failed:
            return target not in rig.mounts_beneath(target)
        return True

    def turn(self, wanted=None):
        """Another image takes the place of the oldest."""
        with self.lock, contextlib.suppress(Down):
            if self.is_down:
                return
            self.add(*(wanted or self.choose(self.routes)))
            if self.trees[-1].title == UNPACKED:
                self.routes.left.append(self.trees[-1].route)
            while len(self.trees) > MOUNTED:
                self.let_go()
            self.node.observe()

    def tend_hydration(self):
        """Verifies the image that nobody reads once it is complete, and mounts the next."""
        with self.lock, contextlib.suppress(Down):
            if self.is_down:
                return
            if tree := self.unread:
                is_done = is_complete(self.node.state, tree.image.blob_sizes)
                if tree.was_incomplete and tree.title != UNPACKED and not is_done and time.monotonic() < tree.since + HYDRATION:
                    return
                self.verify(tree)
                self.counts["hydrated"] += tree.was_incomplete and is_done and self.node.has_hydrated()
                self.unread = None
                self.remove(tree)
            route = self.unread_routes.draw(bool)
            self.unread = self.mount(next(image for image in self.pool.unread if image.kind == route.kind), route)

    def hasten(self, wanted=None):
        """Begins the next turn now, with this image and route if they are given."""
        self.wanted = wanted or self.wanted
        self.due.set()

    def keep_turning(self, shortest, longest):
        """Has images come and go in a thread of its own, every so many seconds."""
        def work():
            try:
                while not self.end.is_set():
                    self.tend_hydration()
                    self.busy_since = math.inf
                    self.due.wait(self.random.uniform(shortest, longest))
                    self.due.clear()
                    wanted, self.wanted = self.wanted, None
                    if not self.end.is_set():
                        self.turn(wanted=wanted)
            except Exception as failure:
                self.failure = failure
        self.thread = threading.Thread(target=work, daemon=True)
        self.thread.start()

    # Readers

    def begin(self):
        """Mounts the first images and starts the readers."""
        while len(self.trees) < MOUNTED:
            self.add(*self.choose(self.routes))
        self.start_readers()

    def resume(self):
        """After a reboot, mounts the same images again, and verifies all that the disk has kept of them."""
        others, read = [tree for tree in (self.moving, self.unread) if tree], self.trees
        self.trees, self.unread, self.is_down = [], None, False
        for tree in read:
            self.remove_snapshots(tree)
            self.add(tree.image, tree.route)
            self.verify(self.trees[-1])
        for tree in others:
            self.remove_snapshots(tree)
            self.verify(again := self.mount(tree.image, tree.route))
            self.remove(again)
        self.start_readers()

    def new_report(self):
        self.reports.append(f"{self.directory}/report-{len(self.reports)}")
        with open(self.reports[-1], "wb") as file:
            file.write(bytes(HEARTBEAT.size))
        return self.reports[-1]

    def start_readers(self):
        for _ in range(READERS):
            report, seed = self.new_report(), self.random.randrange(1 << 32)
            self.running.append((report, rig.Process(
                [sys.executable, f"{HERE}/reader.py", str(seed), report, self.names, self.node.state, str(REST)], report + ".log")))

    def kill_readers(self):
        for _, process in self.running:
            # Readers map pages and run programs in children: the group ends them too.
            os.killpg(process.pid, signal.SIGKILL)
            process.kill()
        self.running = []

    def finish(self):
        """Once all faults are over, waits for the last turn and for the reads under way."""
        self.end.set()
        self.due.set()
        self.thread.join(HUNG)
        began = time.monotonic()
        rig.until(HUNG, "the last reads end", lambda: all(wait < time.monotonic() - began for wait in self.waits()))
        if self.thread.is_alive():
            raise rig.Failed(f"the last turn did not end within {HUNG} seconds")
        self.check()
        rig.until(60, "chunkd reaches chunkgate", self.node.is_connected)

    def stop(self):
        self.end.set()
        self.is_down = True
        self.due.set()
        self.kill_readers()
        if self.thread:
            self.thread.join(10)

    def check(self):
        """Raises when a reader or the thread that turns images has ended."""
        if self.failure:
            raise self.failure
        for _, process in self.running:
            if process.child.poll() is not None:
                with open(process.log, encoding="utf-8") as file:
                    raise rig.Failed(f"a reader ended: {file.read()[-2000:]}")

    # Findings

    def excuse(self, began, aftermath=AFTERMATH):
        """Reads that failed between `began` and now have their reason."""
        self.excuses.append((began, time.monotonic() + aftermath))

    def waits(self):
        """Seconds that the reads under way have taken so far."""
        reports = [self.own_report, *(report for report, _ in self.running)]
        return [(now() - since) / 1e6 for report in reports if (since := beat(report)[0])]

    def count(self, tally):
        """Adds what has happened on this node."""
        counts, cold, waits = tally.counts, [], self.waits()
        counts.update(dict(self.counts))
        counts.update(self.node.health())
        counts["hung"] += sum(wait > HUNG for wait in waits)
        for report in self.reports:
            _, longest, kills, *numbers = beat(report)
            counts["killed readers"] += kills
            tally.longest_seconds = max([tally.longest_seconds, longest / 1e6, *waits])
            for title, reads, size in zip(TITLES, numbers, numbers[len(TITLES):]):
                counts.update({(title, "reads"): reads, (title, "bytes"): size})
            with open(report, "rb") as file:
                lines = file.read()[HEARTBEAT.size:].decode().split("\n")[:-1]
            for line in lines:
                at, what, number, began, path = line.split()
                at, began, title = float(at), float(began), TITLES[int(number)]
                if what == "cold":
                    counts[title, "coldReads"] += 1
                    cold.append((began, at))
                elif what not in ("wrong", "zeros") and any(a <= at <= b for a, b in self.excuses):
                    counts["excused"] += 1
                else:
                    counts[what if what in ("wrong", "zeros") else "unexplained"] += 1
                    clock = time.strftime("%T", time.localtime(time.time() - time.monotonic() + at))
                    tally.findings.append(f"{clock} {what} after {at - began:.3f} s, {title}, {path}")
        counts["disturbed"] += overlapping(cold, list(self.faults))


def beat(report):
    with open(report, "rb") as file:
        return HEARTBEAT.unpack(file.read(HEARTBEAT.size))


def unmounted(target):
    """Unmounts; whether nothing is mounted there any more."""
    subprocess.run(["umount", target], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=False)
    return target not in rig.mounts_beneath(target)


def begin_all(readings, turns):
    with ThreadPoolExecutor(len(readings)) as threads:
        list(threads.map(Reading.begin, readings))
    for reading in readings:
        reading.keep_turning(*turns)


def total(readings):
    """The findings of several nodes together."""
    tally = Tally()
    for reading in readings:
        reading.count(tally)
    return tally
