"""The faults of the nemesis. Each is a context manager: it begins, lasts while others happen, and ends.

Every fault is shorter than a read's deadline, so no read may fail, but where a fault says so (`excuse`).
"""

import contextlib
import os
import random
import signal
import subprocess
import time

import rig

DAY = 86_400
STEPS = (-400 * DAY, -DAY, -3600, 40, DAY, 400 * DAY)
LIE = b"a lie"
# Places of faults in which images are mounted: nothing else may be in the way.
ALL = ("gate", "agent", "disk", "registry", "link", "image")
FAULTS = []


def fault(*places):
    """Marks a fault and what it acts on. Faults that act on the same thing never come together."""
    def mark(function):
        made = contextlib.contextmanager(function)
        made.places, made.title = set(places), function.__name__.replace("_", " ")
        FAULTS.append(made)
        return made
    return mark


class Scene:
    """Everything that faults act on: a cluster, the readers of each node, the images, and chance."""

    def __init__(self, cluster, readings, pool, seed):
        self.cluster, self.readings, self.pool = cluster, readings, pool
        self.random = random.Random(f"{seed} faults")

    def reading(self, node):
        return self.readings[node.number - 1]

    def others(self, node):
        return [reading for reading in self.readings if reading.node is not node]


@contextlib.contextmanager
def stopped(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


# Processes

@fault("gate")
def worker_killed(_scene, node):
    for child in node.gate.children():
        os.kill(child, signal.SIGKILL)
    yield


@fault("gate")
def worker_replaced(scene, node):
    """By the release before, by the next one, or by this one again."""
    node.builds.install(scene.random.choice(("previous", "next", "this")), "chunkgate", node.programs)
    os.kill(node.gate.pid, signal.SIGHUP)
    yield


@fault("gate", "agent", "disk")
def gate_asked_to_stop(_scene, node):
    """Refused while something is absent that a reader may want; otherwise the next one starts beneath the readers."""
    os.kill(node.gate.pid, signal.SIGTERM)
    try:
        node.gate.child.wait(2)
        node.gate.forget()
        node.start_gate()
    except subprocess.TimeoutExpired:
        pass
    yield


@fault("agent")
def chunkd_killed(_scene, node):
    node.agent.kill()
    yield
    node.begin_agent()


@fault("agent")
def chunkd_stopped(_scene, node):
    with stopped(node.agent.pid):
        yield


@fault("agent")
def chunkd_replaced(scene, node):
    """As a rolling upgrade or a rollback does."""
    node.replace_agent(scene.random.choice(("previous", "next", "this")))
    yield


@fault("registry")
def registry_stopped(scene, _node):
    with stopped(scene.cluster.registry_pid()):
        yield


@fault("registry")
def registry_killed(scene, _node):
    scene.cluster.scenario("stop-registry")
    try:
        yield
    finally:
        scene.cluster.scenario("start-registry")


# Disks and power

# A process that waits for the disk ends only when the disk answers, and so a fault that waits for chunkd's end comes at other times.
@fault("disk", "agent")
def disk_frozen(_scene, node):
    rig.run("fsfreeze", "--freeze", node.state)
    try:
        yield
    finally:
        rig.run("fsfreeze", "--unfreeze", node.state)


@fault("disk", "agent")
def disk_silent(_scene, node):
    """The device answers nothing for a while."""
    with stopped(node.disk.process.pid):
        yield


@fault("disk")
def disk_full(scene, node):
    """Reads of absent data fail meanwhile, with their reason in the log."""
    began, ballast = time.time(), f"{node.state}/ballast"
    node.disk.fill(ballast)
    try:
        yield
    finally:
        os.unlink(ballast)
        scene.reading(node).excuse(began)


@fault(*ALL)
def disk_failed(scene, node):
    """Every request fails with EIO. File systems give up then, so the node is started again with a disk that works."""
    reading = scene.reading(node)
    with reading.lock:
        began = time.time()
        node.disk.fail("read", "write")
        yield
        reading.excuse(began)
        start_again(node, reading)


@fault(*ALL)
def power_cut(scene, node):
    reading = scene.reading(node)
    with reading.lock:
        start_again(node, reading)
    yield


def start_again(node, reading):
    """Readers and containers end with their node."""
    reading.kill_readers()
    reading.trees = []
    node.lose_power()
    node.power_on()
    reading.begin()


@fault("disk")
def memory_reclaimed(_scene, _node):
    """Not while a disk is silent: sync(2) waits for every disk of the machine, and the disk for the end of its fault."""
    rig.settle()
    yield


# The clock

@fault("clock")
def clock_stepped(scene, node):
    """By 40 seconds to 400 days, and back: certificates have expired then, or do not count yet."""
    node.step_clock(scene.random.choice(STEPS))
    try:
        yield
    finally:
        node.step_clock(0)


# Links

@fault("link")
def link_cut(scene, node):
    """From the registry, from the other nodes, or from both."""
    others = [str(other) for other in scene.cluster.nodes if other != node.number]
    places = scene.random.choice((["registry"], others, ["registry", *others]))
    scene.cluster.scenario("partition", node.number, ",".join(places))
    try:
        yield
    finally:
        scene.cluster.scenario("partition", "off")


@fault("link")
def link_slow(scene, node):
    place = scene.random.choice((node.number, "registry"))
    scene.cluster.scenario("rate", place, f"{scene.random.randrange(5, 50)}mbit")
    try:
        yield
    finally:
        scene.cluster.scenario("rate", place, "off")


@fault("link")
def frames_lost(scene, _node):
    scene.cluster.scenario("loss", "all,registry", "all,registry", scene.random.randrange(1, 20))
    try:
        yield
    finally:
        scene.cluster.scenario("loss", "off")


# Bytes

@fault("registry")
def registry_lies(scene, _node):
    """One byte is another in all that it holds, manifests included; lengths are right."""
    began = time.time()
    places = [(path, scene.random.randrange(os.path.getsize(path))) for image in scene.pool.images for path in image.blobs]
    flip(places)
    try:
        yield
    finally:
        flip(places)
        for reading in scene.readings:
            reading.excuse(began)


def flip(places):
    for path, offset in places:
        with open(path, "r+b") as file:
            file.seek(offset)
            byte = file.read(1)[0]
            file.seek(offset)
            file.write(bytes([byte ^ 0x40]))


@fault(*ALL)
def peer_lies(scene, node):
    """A node that has an image whole gives wrong bytes of it; the others mount it and read. It reads nothing of it itself."""
    image = scene.pool.make(2)
    target = f"{node.mounts}/lies-{scene.pool.made}"
    os.makedirs(target)
    with scene.reading(node).lock:
        before = data_files(node)
        scene.reading(node).patiently(target, image)
        node.control("prefetch", image.reference)
        for path in data_files(node) - before:
            with open(path, "r+b") as file:
                for offset in range(100, os.path.getsize(path) - len(LIE), 65536):
                    file.seek(offset)
                    file.write(LIE)
    for reading in scene.others(node):
        with reading.lock:
            reading.add(image)
            reading.let_go()
    yield
    rig.until(60, f"{target} is left", lambda: scene.reading(node).released(target))


def data_files(node):
    return {f"{folder}/data" for folder, _, names in os.walk(f"{node.state}/gate/blobs") if "data" in names}


@fault(*ALL)
def image_evicted(scene, node):
    """Pulled, read in part, unmounted, collected, pulled again and read whole."""
    image, reading = scene.pool.make(2), scene.reading(node)
    for part in (0.3, 1):
        target = f"{node.mounts}/evicted-{scene.pool.made}-{part}"
        os.makedirs(target)
        reading.patiently(target, image)
        names = sorted(os.listdir(image.source))
        for name in names[:max(1, int(len(names) * part))]:
            with open(f"{target}/{name}", "rb") as found, open(f"{image.source}/{name}", "rb") as expected:
                if found.read() != expected.read():
                    raise rig.Failed(f"{target}/{name} differs from its source after an eviction")
        rig.until(60, f"{target} is left", lambda target=target: reading.released(target))
        node.control("gc")
    yield
