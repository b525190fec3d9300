"""Makes the histories of --cluster. Beside the usual moves, pods run on several nodes, and each history has some troubles."""

import random

from .generator import MOVES, Generator
from .steps import FIRST_NODE, HOLDERS, Build, repository_of

# The moves of each trouble, and their weights.
TROUBLES = {
    "copies": {"copy": 12, "expose": 5},
    "slow link": {"limit": 3, "unlimit": 1, "probe": 6},
    "frozen agent": {"freeze": 12},
    "full disk": {"flood": 12, "unflood": 2, "deploy_large": 4},
    "full holders": {"roll_out": 8, "restart_holders": 10},
    "rotation": {"refuse_early": 16, "refuse_late": 4, "replace": 3},
    "jobs": {"run_jobs": 16},
    "commands": {"run_commands": 16},
    "stalled chunksnap": {"restart_containerd": 10},
    "checksums": {"guess": 12},
}
# KiB per second. The first makes a download of the largest layer take over a minute and a half.
SLOW, MODERATE = 240, 3000
# The KiB of a blob, and the factor by which it unpacks. Only such layers are still incomplete some steps after their pull.
LARGE_LAYERS = ("24000x1", "24000x1", "4000x8")
MOST_LARGE_LAYERS = 2
# The MiB that another program leaves free: little more than containerd needs to start a container, or room for one large image.
FLOOD_LEVELS = (6, 6, 6, 100)
# Longer than the timers of 30 s, or only longer than those of peers.
WAITS = (35, 35, 35, 12)
# One copy of this many images exceeds both budgets.
BUILDS_THAT_FILL, BUILD_LAYER = 13, "2000x1"
# A layer that a paused node does not complete, and one that takes twice a probe's time on the slow link.
INCOMPLETE_LAYER, SERVER_LAYER = "8000x1", "16000x1"
# The short jobs beside a long one.
JOB_COUNTS = (2, 5, 5, 5, 18)
# Files of one chunk and of several.
SECRET_LAYERS = ("184x1", "184x1", "2000x1")


def generate_troubled(seed, troubles=()):
    return TroubledGenerator(random.Random(seed), troubles).history()


class TroubledGenerator(Generator):
    moves = MOVES | {move: weight for moves in TROUBLES.values() for move, weight in moves.items()}

    def __init__(self, source, troubles):
        super().__init__(source)
        self.troubles = troubles or source.sample(list(TROUBLES), source.choice((1, 1, 2, 2, 3)))
        self.nodes, self.frozen, self.flooded, self.rate = [FIRST_NODE], None, [], None
        self.large_count, self.build_count, self.has_waited = 0, 0, False
        # The long moves that the history has had. It gets each only once.
        self.made = set()
        # A lazy start matters to these troubles only while its image is incomplete.
        self.odds["large"] = 0.8 if {"slow link", "frozen agent", "full disk"} & set(self.troubles) else 0
        if {"copies", "checksums"} & set(self.troubles):
            self.odds["private"] = source.choice((0.7, 1, 1))
        self.odds["slow"] /= 2

    def history(self):
        others = ["q"] * self.chance(1 if "commands" in self.troubles else 0.9 if "copies" in self.troubles else 0.4)
        others += HOLDERS if "full holders" in self.troubles else HOLDERS[:1] * self.chance(0.3)
        for node in others:
            self.nodes.append(node)
            self.add("join", node)
        if "full holders" in self.troubles:
            self.roll_out(BUILDS_THAT_FILL)
        if "slow link" in self.troubles and self.chance(0.7):
            self.limit()
        return super().history()

    def choose_moves(self):
        usual = [move for move in MOVES if move == "deploy" or self.chance(0.35)]
        return usual + [move for trouble in self.troubles for move in TROUBLES[trouble]]

    def finish(self):
        self.unlimit()
        super().finish()
        if "full holders" in self.troubles:
            self.roll_out()

    def new_pod(self, nodes=None):
        nodes = nodes or self.nodes
        node = self.random.choices(nodes, [1 if node in HOLDERS else 3 for node in nodes])[0]
        return node + super().new_pod()[1:]

    def pull(self, name, secret=""):
        if self.tags[name].kibibytes:
            self.speed_up()
        super().pull(name, secret)

    def speed_up(self):
        """One long pull is enough for a history."""
        if self.rate == SLOW and self.large_count:
            self.rate = MODERATE
            self.add("limit", str(MODERATE))

    def busy_node(self):
        """Mostly that of a recent pod."""
        return self.recent(self.pods)[0] if self.pods and self.chance(0.85) else self.random.choice(self.nodes)

    def deploy(self):
        self.deploy_large() if self.large_count < MOST_LARGE_LAYERS and self.chance("large") else super().deploy()

    def deploy_large(self):
        if self.large_count >= MOST_LARGE_LAYERS:
            return
        self.speed_up()
        self.large_count += 1
        large = f"l{self.large_count}-{self.random.choice(LARGE_LAYERS)}"
        name, pod, build = self.new_name(), self.new_pod(), Build((large, *self.new_layers(self.random.randint(0, 1))))
        self.tags.pop(name, None)
        self.tags[name], self.pods[pod] = build, (name, build)
        self.add("push", name, ",".join(build.layers), "indexed" * (self.rate == SLOW or self.chance(0.9)))
        self.add("pull", pod, name)
        if not self.rate and self.chance(0.8):
            self.limit() if self.chance(0.7) else self.hold_layer(large)
        if self.chance(0.8):
            self.start(pod)
            if "slow link" in self.troubles:
                self.add("probe", pod)

    def copy(self):
        """A tenant copies the metadata of an image that some node has, or that its owner pulls only later."""
        is_first = self.chance(0.2)
        victim = self.new_name() if is_first else self.recent(self.tags)
        if is_first:
            self.tags[victim] = Build(self.new_layers(self.random.randint(1, 2)))
            self.add("push", victim, ",".join(self.tags[victim].layers), "indexed" * self.chance("indexed"))
        registry = victim.partition("/")[0] if self.chance(0.5) else self.random.choice(("plain", "tokens"))
        name = f"{registry}/{self.random.choice(('private-copy', 'private-copy', 'copy'))}-{len(self.lines)}:1"
        self.add("copy", victim, name, "index" * self.chance(0.3), "base" * self.chance(0.3))
        self.trespass(name, self.tags[victim])
        if is_first or self.chance(0.3):
            self.pull(victim)
        if self.chance(0.2):
            self.add("delete", repository_of(name))

    def expose(self):
        """The other mirror gives a private image's metadata to anyone."""
        if names := [name for name in self.tags if name.startswith("mirrored/private")]:
            self.shared, name = True, self.recent(names)
            self.add("share", name, "index" * self.chance(0.3), "base" * self.chance(0.6))
            self.trespass(name, self.tags[name], "anonymous")

    def trespass(self, name, build, secret=""):
        """Mostly on a node without the image, and after the indexer and the holders have had time for it."""
        owners = {pod[0] for pod, (_, pulled) in self.pods.items() if pulled == build}
        if owners and self.chance(0.7):
            self.add("wait 3")
        if build.kibibytes:
            self.speed_up()
        pod = self.new_pod([node for node in self.nodes if node not in owners] if self.chance(0.75) else None)
        self.add("pull", pod, name, "digest" * self.chance("digest"), secret)
        self.read(pod)

    def limit(self):
        if not self.rate:
            self.rate = SLOW if self.chance(0.8) else MODERATE
            self.add("limit", str(self.rate))

    def unlimit(self):
        if self.rate:
            self.rate = None
            self.add("unlimit")

    def probe(self):
        if pods := self.pulled():
            self.start(pod := self.recent(pods))
            self.add("probe", pod)

    def freeze(self):
        if self.frozen:
            return
        self.frozen = self.busy_node()
        self.add("freeze", self.frozen)
        if self.chance(0.8):
            self.run()
        self.make_moves(self.random.randint(0, 2))
        if not self.has_waited:
            self.has_waited = True
            self.add("wait", str(self.random.choice(WAITS)))
        # Or its liveness probe ends it.
        self.add("thaw" if self.chance(0.7) else "restart agent killed", self.frozen)
        self.frozen = None

    def flood(self):
        if (node := self.busy_node()) not in self.flooded:
            self.flooded.append(node)
            self.add("flood", node, str(self.random.choice(FLOOD_LEVELS)))

    def unflood(self):
        if self.flooded:
            self.add("unflood", self.flooded.pop(0))

    def restart(self):
        super().restart()
        self.lines[-1] += f" {self.busy_node()}"

    def begins(self, move):
        """Whether this long move is made now. It begins with the registries at their full speed."""
        if move in self.made or self.frozen:
            return False
        self.made.add(move)
        self.unlimit()
        while self.held:
            self.release()
        return True

    def private_name(self):
        return self.new_name().replace("/public", "/private")

    def deploy_incomplete(self, name, size, node, secret=""):
        """Its pod runs, and its node has little of its image."""
        self.large_count += 1
        pod, build = self.new_pod([node]), Build((*self.new_layers(self.random.randint(0, 1)), f"l{self.large_count}-{size}"))
        self.tags.pop(name, None)
        self.tags[name], self.pods[pod] = build, (name, build)
        self.add("pause", node)
        self.add("push", name, ",".join(build.layers), "indexed")
        self.add("pull", pod, name, secret)
        self.start(pod)
        return pod

    def refuse(self, name):
        self.add("rotate" if self.chance(0.75) else "delete", repository_of(name))

    def refuse_early(self):
        """A pod loses its password or its image during the download, and is replaced."""
        if self.begins("refuse_early"):
            pod = self.deploy_incomplete(name := self.private_name(), INCOMPLETE_LAYER, self.busy_node())
            self.refuse(name)
            if self.chance(0.5):
                self.add("resume", pod[0])
            self.make_moves(self.random.randint(0, 1))
            self.add("replace", pod)
            self.read(pod)
            self.add("resume", pod[0])

    def refuse_late(self):
        """The same after the time that a download takes."""
        if self.begins("refuse_late"):
            self.publish(name := self.private_name(), Build(self.new_layers(self.random.randint(1, 2))))
            self.add("wait 12")
            self.refuse(name)
            self.read(list(self.pods)[-1])

    def replace(self):
        if self.running:
            self.add("replace", pod := self.recent(self.running))
            self.read(pod)

    def run_jobs(self):
        """Short jobs come and go beside a long one. They pull its image, or another from its repository."""
        if not self.begins("run_jobs"):
            return
        long = self.deploy_incomplete(name := self.private_name(), INCOMPLETE_LAYER, node := self.busy_node(), "token")
        if self.chance(0.3):
            self.add("push", name := f"{repository_of(name)}:3", *self.new_layers(1), "indexed" * self.chance("indexed"))
        jobs, overlap = [], self.chance(0.5)
        for _ in range(self.random.choice(JOB_COUNTS)):
            jobs.append(self.new_pod([node]))
            self.add("pull", jobs[-1], name, "token")
            if not overlap:
                self.add("expire", jobs.pop())
        for job in jobs:
            self.add("expire", job)
        self.make_moves(self.random.randint(0, 1))
        self.read(long)
        self.add("resume", node)

    def run_commands(self):
        """One image serves a job that reads little, and then, on another node and over a slow link, a server that reads much."""
        if not self.begins("run_commands"):
            return
        first, second = self.random.sample(self.nodes[:2], 2)
        job = self.deploy_incomplete(name := self.new_name(), SERVER_LAYER, first)
        self.add("probe", job, "1")
        # Nodes that pull within ten seconds measure their sources with the same chunks, which the first would then have.
        self.add("wait 12")
        self.add("limit", str(SLOW))
        self.add("pull", server := self.new_pod([second]), name)
        self.pods[server] = self.pods[job]
        self.start(server)
        self.add("probe", server, self.random.choice(("75", "100", "100")))
        self.add("unlimit")
        self.add("resume", first)

    def restart_containerd(self):
        self.add("restart containerd", "stalled" * self.chance(0.8), self.busy_node())

    def guess(self):
        """A tenant knows the checksums of a file that a pod has read, and mostly runs on that pod's node."""
        layer = f"k{len(self.lines)}-{self.random.choice(SECRET_LAYERS)}"
        self.publish(self.new_name(), Build((*self.new_layers(self.random.randint(0, 1)), layer)))
        self.read(victim := list(self.pods)[-1])
        repository = f"{self.random.choice(('plain', 'tokens'))}/{'private-' * self.chance(0.5)}guess-{len(self.lines)}"
        self.add("guess", victim[0] if self.chance(0.8) else self.random.choice(self.nodes), repository, layer)

    def roll_out(self, count=None):
        """New builds of different services, which the other moves leave alone."""
        self.unlimit()
        for _ in range(count or self.random.randint(1, 3)):
            self.build_count += 1
            name = f"{self.random.choice(('plain', 'tokens'))}/{'private-' * self.chance('private')}service-{self.build_count}:1"
            self.add("push", name, f"b{self.build_count}-{BUILD_LAYER}")
            self.add("pull", pod := self.new_pod([node for node in self.nodes if node not in HOLDERS]), name)
        self.add("retained", pod)

    def restart_holders(self):
        """One of them, or one after the other as in an upgrade."""
        is_killed = self.chance(0.3)
        for holder in self.random.sample(HOLDERS, self.random.choice((1, 2, 2))):
            self.add("restart agent", "killed" * is_killed, holder)
