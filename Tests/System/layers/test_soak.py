"""Pulls and removes thousands of tiny builds on one node, and fails if it logs a problem or if the daemons grow.

Every file of every build is compared. The daemons are killed at random moments during the first tenth of the pulls, and
again at the end. In between they run on, since a restart would hide a leak. Their anonymous memory and their descriptors
before the last kills may be 1.1 times those after a fifth of the pulls. Both are measured at the same rate of pulls, because
the agent keeps each pull's lookups for up to 30 s, and other jobs change the machine's speed.
"""

import collections
import json
import os
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import rig
from rig.container_host import DAEMONS, index

pytestmark = pytest.mark.long

REPOSITORIES, ON_THE_NODE = 30, 20
# One in so many pulls.
NEW_BASE, INDEXED, STARTED, KILLED = 100, 25, 50, 10
GROWTH = 1.1
SAMPLES = 9
# The pulls before each measurement, and the seconds for each.
PACED, PACE = 90, 0.5
# The beginnings of the messages that directly report a kill.
OF_KILLS = ("keeper: the worker process ended", "connection to chunkgate ended", "cannot reach chunkgate",
            "cannot tell whether an image is a native image", "containerd unpacks an image that chunkd cannot mount")


class Soak:
    def __init__(self, scene, host):
        self.scene, self.host, self.containerd = scene, host, host.containerd
        self.images, self.kills, self.problems = collections.deque(), collections.Counter(), []
        self.bottom, self.count = scene.base(), 0
        self.indexed = None

    def build(self):
        if self.count % NEW_BASE == 0:
            self.base = [self.bottom, self.scene.layer("runtime"), self.scene.layer("libraries")]
        image = self.scene.image(*self.base, self.scene.layer("app"), repository=f"team/app-{self.count % REPOSITORIES}")
        if self.count % INDEXED == 0:
            self.indexed = index(image, self.indexed if self.count % NEW_BASE else None)
        self.count += 1
        return image

    def step(self, image, attempt):
        """`attempt` calls its argument."""
        attempt(lambda: self.containerd.pull(image))
        self.images.append(image)
        attempt(lambda: self.read(image))
        if len(self.images) > ON_THE_NODE:
            old = self.images.popleft()
            attempt(lambda: self.containerd.remove(old))
            del self.scene.files[old.layers[-1]]

    def read(self, image):
        with self.containerd.files(image.chains[-1]) as root:
            self.scene.check_files(root, image.layers[1:])

    def kill(self, daemon, delay):
        # The moment within the pull or the removal is what varies.
        time.sleep(delay)
        if daemon == "chunkgate":
            self.host.replace_worker()
            self.host.await_agent()
        else:
            self.host.kill(daemon)
            self.host.start(daemon)
        self.kills[daemon] += 1

    def run(self, count, has_kills=False):
        seconds = 0.1
        with ThreadPoolExecutor(1) as killer:
            for _ in range(count):
                image, start = self.build(), time.monotonic()
                if has_kills and self.count % KILLED == 0:
                    done = killer.submit(self.kill, DAEMONS[self.kills.total() % 3], self.scene.random.uniform(0, seconds))
                    self.step(image, self.containerd.retry)
                    done.result()
                    self.containerd.retry(lambda image=image: self.read(image))
                else:
                    self.step(image, lambda action: action())
                    seconds = time.monotonic() - start
                if self.count % STARTED == 0:
                    self.scene.check_start(self.host, image)
                if self.count % 250 == 0:
                    print(f"{self.count} pulls: {self.sample()}")
        self.problems += [line for line in self.host.new_problems() if not (has_kills and is_of_a_kill(line))]

    def sample(self):
        found = {}
        for daemon in DAEMONS:
            pids = self.host.pids(daemon)
            found[f"{daemon} KiB"] = sum(sizes["RssAnon"] + sizes["RssShmem"] for sizes in map(rig.memory, pids))
            found[f"{daemon} descriptors"] = sum(len(os.listdir(f"/proc/{pid}/fd")) for pid in pids)
        return found

    def measure(self, total):
        """Runs until `total` pulls are done. Returns the medians after the last few."""
        self.run(total - PACED - self.count)
        samples = collections.deque(maxlen=SAMPLES)
        while self.count < total:
            due = time.monotonic() + PACE
            self.run(1)
            samples.append(self.sample())
            time.sleep(max(0, due - time.monotonic()))
        return {name: statistics.median(sample[name] for sample in samples) for name in samples[0]}


def is_of_a_kill(line):
    fields = json.loads(line) if line.startswith("{") else {}
    return fields.get("message", "").startswith(OF_KILLS) or fields.get("error", "").startswith("no connection to chunkgate")


@pytest.fixture
def host(use_host):
    with use_host("soak") as found:
        yield found


def test_soak(scene, host, pytestconfig):
    pulls = pytestconfig.option.pulls
    assert pulls >= 100, "--pulls must be at least 100"
    soak = Soak(scene, host)
    soak.run(pulls // 10, has_kills=True)
    early, late = soak.measure(pulls // 5), soak.measure(pulls)
    soak.run(3 * KILLED, has_kills=True)
    host.containerd.remove_all()
    failures = [f"left after the removal of all images: {name}" for name in host.stored() + host.mounts()]
    print(f"{soak.count} pulls; kills: {dict(soak.kills)}")
    for unit in ("KiB", "descriptors"):
        names = [name for name in early if name.endswith(unit)]
        ratio = sum(map(late.get, names)) / sum(map(early.get, names))
        print(f"{ratio:.2f} times: " + ", ".join(f"{early[name]} to {late[name]} {name}" for name in names))
        failures += [f"the daemons have {ratio:.2f} times the {unit}"] * (ratio > GROWTH)
    counts = collections.Counter(json.loads(line)["message"] if line.startswith("{") else line for line in soak.problems)
    failures += [f"logged {count} times: {next(line for line in soak.problems if text in line)}" for text, count in counts.items()]
    assert not failures, "\n".join(failures[:30])
