"""The faults of the nemesis. Each is a context manager: it begins, lasts while others happen, and ends.

Every fault is shorter than a read's deadline, so no read may fail, but where a fault says so (`excuse`).
"""

import contextlib
import json
import os
import random
import signal
import subprocess
import time

import rig
from kinds import HUB_MODEL, KINDS, Route
from machines import RATE
from reading import Deck
from residency import backing_files

DAY = 86_400
STEPS = (-400 * DAY, -DAY, -3600, 40, DAY, 400 * DAY)
LIE = b"a lie"
# Places of faults in which images are mounted: nothing else may be in the way.
ALL = ("gate", "agent", "disk", "registry", "link", "image", "runtime", "hub")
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
        self.kinds = Deck(KINDS, self.random)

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
    node.ask_gate_to_stop()
    # A slower answer is left to `settle`, since it may depend on the end of another fault.
    with contextlib.suppress(subprocess.TimeoutExpired):
        node.gate.child.wait(2)
    node.follow_stop()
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


@fault("runtime")
def chunksnap_killed(_scene, node):
    node.snapshotter.kill()
    yield
    node.begin_snapshotter()


@fault("runtime")
def containerd_killed(_scene, node):
    node.kill_containerd()
    yield
    node.restart_containerd()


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


@fault("hub")
def hub_unavailable(scene, node):
    """Its CDN answers 503 for the whole of a new model's files, or after their first mebibyte."""
    hub = scene.pool.hub
    hub.options.outage_from = scene.random.choice((0, 1 << 20))
    try:
        scene.reading(node).hasten((scene.pool.make(HUB_MODEL, 6), Route(HUB_MODEL)))
        yield
    finally:
        hub.options.outage_from = None


# Disks and power

# A process that waits for the disk ends only when the disk answers, and so a fault that waits for chunkd's end comes at other times.
@fault("disk", "agent", "runtime")
def disk_frozen(_scene, node):
    rig.run("fsfreeze", "--freeze", node.state)
    try:
        yield
    finally:
        rig.run("fsfreeze", "--unfreeze", node.state)


@fault("disk", "agent", "runtime")
def disk_silent(_scene, node):
    """The device answers nothing for a while."""
    with stopped(node.disk.process.pid):
        yield


@fault("disk")
def disk_full(scene, node):
    """Reads of absent data fail meanwhile, with their reason in the log."""
    began, ballast = time.monotonic(), f"{node.state}/ballast"
    node.disk.fill(ballast)
    try:
        yield
    finally:
        os.unlink(ballast)
        scene.reading(node).excuse(began)


@fault(*ALL)
def disk_failed(scene, node):
    """Every request fails with EIO. File systems give up then, so the node is started again with a disk that works."""
    reading, began = scene.reading(node), time.monotonic()
    reading.is_down = True
    node.disk.fail("read", "write")
    yield
    start_again(node, reading, began)


@fault(*ALL)
def power_cut(scene, node):
    """Also in the middle of a mount or a download."""
    reading, began = scene.reading(node), time.monotonic()
    reading.is_down = True
    reading.kill_readers()
    node.disk.cut_power()
    start_again(node, reading, began)
    yield


def start_again(node, reading, began):
    """Readers and containers end with their node."""
    with reading.lock:
        reading.kill_readers()
        reading.excuse(began, aftermath=0)
        node.lose_power()
        node.power_on()
        reading.resume()


@fault("disk")
def memory_reclaimed(_scene, node):
    """Not while a disk is silent: the sync waits for the disk, and the disk for the end of its fault."""
    rig.run("sync", "-f", node.state)
    with open("/proc/sys/vm/drop_caches", "w") as file:
        file.write("3")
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


@fault("clock", "agent")
def clock_corrected(_scene, node):
    """chunkd starts ten minutes ahead, and then again with the right time."""
    node.step_clock(600)
    node.replace_agent("this")
    try:
        yield
    finally:
        node.step_clock(0)
        node.replace_agent("this")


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
        scene.cluster.scenario("rate", place, "off" if place == "registry" else RATE)


@fault("link")
def frames_lost(scene, _node):
    scene.cluster.scenario("loss", "all,registry", "all,registry", scene.random.randrange(1, 20))
    try:
        yield
    finally:
        scene.cluster.scenario("loss", "off")


@fault("link")
def large_packets_dropped(scene, node):
    scene.cluster.scenario("mtu", node.number)
    try:
        yield
    finally:
        scene.cluster.scenario("mtu", "off")


@fault("link")
def connections_forgotten(scene, _node):
    """They stay dead until this fault comes again."""
    scene.cluster.scenario("forget", "now")
    yield


# Bytes

@fault("registry")
def registry_lies(scene, _node):
    """One byte is another in all that it holds, manifests included; lengths are right."""
    began = time.monotonic()
    places = [(path, scene.random.randrange(os.path.getsize(path))) for image in scene.pool.images for path in image.registry_files]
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
def hub_lies(scene, node):
    """One byte of each file of a new model is wrong. Its mount must fail, and succeed afterwards."""
    image, reading, hub = scene.pool.make(HUB_MODEL, 2), scene.reading(node), scene.pool.hub
    target = f"{node.mounts}/lies-{scene.pool.made}"
    os.makedirs(target)

    def is_refused():
        try:
            node.control("mount", image.reference, target, timeout=60)
        except rig.Failed:
            return any(entry["file"] and entry["bytes"] for entry in hub.log)
        raise rig.Failed(f"{image.reference} was mounted although the Hub sent wrong bytes")

    with contextlib.ExitStack() as locks:
        # The Hub lies about the files of these names in every model.
        for each in scene.readings:
            locks.enter_context(each.lock)
        hub.log.clear()
        hub.options.corrupt = os.listdir(image.source)
        try:
            rig.until(60, "the Hub sends wrong bytes", is_refused)
        finally:
            hub.options.corrupt = ()
    reading.turn(wanted=(image, Route(HUB_MODEL)))
    yield


@fault(*ALL)
def peer_lies(scene, node):
    """A node that has an image whole gives wrong bytes of it; the others mount it and read. It reads nothing of it itself."""
    route, liar = Route(scene.kinds.draw(bool)), scene.reading(node)
    image = scene.pool.make(route.kind, 2)
    with liar.lock:
        tree = liar.mount(image, route)
        reply = json.loads(liar.patiently(lambda: node.control("prefetch", image.reference, "-o", "json")))
        # The gate verifies a lazy layer after its last chunk. It would discard the first lies, and refuse the other writes.
        rig.until(120, f"{image.reference} is verified", lambda: node.has_verified(reply["manifestDigest"]))
        for size in image.blob_sizes:
            with open(backing_files(node.state)[size], "r+b") as file:
                for offset in range(100, size - len(LIE), 65536):
                    file.seek(offset)
                    file.write(LIE)
    for reading in scene.others(node):
        with reading.lock:
            reading.add(image, route)
            reading.verify(reading.trees[-1])
            reading.let_go()
    yield
    with liar.lock:
        liar.remove(tree)


@fault(*ALL)
def image_evicted(scene, node):
    """Pulled, read in part, unmounted, collected, pulled again and read whole."""
    route, reading = Route(scene.kinds.draw(bool)), scene.reading(node)
    image = scene.pool.make(route.kind, 2)
    name = max(os.listdir(image.source))
    with reading.lock:
        tree = reading.mount(image, route)
        with open(f"{tree.top}/{name}", "rb") as found, open(f"{image.source}/{name}", "rb") as expected:
            if found.read() != expected.read():
                raise rig.Failed(f"{tree.top}/{name} differs from its source")
        reading.remove(tree)
        rig.until(60, f"{image.reference} is collected", lambda: is_collected(node, image))
        tree = reading.mount(image, route)
        reading.verify(tree)
        reading.remove(tree)
    yield


def is_collected(node, image):
    node.control("gc")
    return not set(image.blob_sizes) & set(backing_files(node.state))
