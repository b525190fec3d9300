"""Makes the histories of --contention. Beside the usual moves, a second tenant pulls slow and huge images, and the disk is full."""

import random

from .generator import MOVES, Generator
from .steps import Build, size_of

TENANT_MOVES = {"pull_slow": 8, "pull_huge": 8, "replace_huge": 4, "give_up": 1, "start_small": 3}
# What the huge images on the node may take on overlayfs, in KiB. With the slow ones, they leave a third of the small disk.
MOST_HUGE = 130 << 10
MOST_SLOW_PULLS = 8
# What overlayfs leaves free, in percent: next to nothing, or little more than the kubelet demands.
LEVELS = (3, 5, 18, 18, 20, 23)


def generate_contended(seed):
    return ContendedGenerator(random.Random(seed)).history()


class ContendedGenerator(Generator):
    """The second tenant shares registries with the others, but no layer. Their moves leave its images alone."""

    moves = MOVES | TENANT_MOVES

    def __init__(self, source):
        super().__init__(source)
        self.registry = source.choice(("plain", "tokens", None))
        # Most histories have only one kind of slow pull, since it takes many alike to use up a pool.
        self.odds |= {kind: source.choice((0, 0, 0, 0.5)) for kind in ("own index", "stall", "top layer")}
        self.own_layer_count = 0
        # The tenant's pods that wait for a layer, and the KiB that each of its huge images takes.
        self.slow, self.huge = [], {}

    def history(self):
        """Each has at least one of the tenant's moves."""
        for move in self.random.sample((self.pull_slow, self.pull_huge), self.random.randint(1, 2)):
            move()
        return super().history()

    def finish(self):
        if self.slow and not self.held:
            self.add("release all")
        super().finish()
        for pod in list(self.huge)[-1:]:
            self.start(pod)
            self.add("read", pod)
        if self.huge and self.chance(0.8):
            place = 0 if self.chance(0.6) else self.random.randrange(len(self.lines))
            self.lines.insert(place, f"fill {self.random.choice(LEVELS)}")

    def own_layer(self, kibibytes, factor):
        self.own_layer_count += 1
        return f"t{self.own_layer_count}-{kibibytes}x{factor}"

    def pull_own(self, layers, slow):
        self.pod_count += 1
        pod, registry = f"p{self.pod_count}", self.registry or self.random.choice(("plain", "tokens"))
        name = f"{registry}/{self.random.choice(('tenant', 'private-tenant'))}-{self.random.randint(1, 3)}:{self.pod_count}"
        self.add("push", name, ",".join(layers), "indexed" * self.chance("own index"))
        verb = "stall" if self.chance("stall") else "throttle"
        for layer in slow:
            self.add(verb, layer)
        self.add("pull", pod, name)
        self.slow += [pod] * bool(slow)
        return pod

    def pull_slow(self):
        for _ in range(min(self.random.randint(2, MOST_SLOW_PULLS), MOST_SLOW_PULLS - len(self.slow))):
            layers = [self.own_layer(200, 1) for _ in range(self.random.randint(2, 6))]
            self.pull_own(layers, layers[-1:] if self.chance("top layer") else layers)
        if self.chance(0.7):
            self.start_small()

    def start_small(self):
        """Another tenant's new image, which nothing holds back. It is mostly in the same registry."""
        name, build = self.new_name(), Build(self.new_layers(self.random.randint(1, 2)))
        if self.registry and self.chance(0.7):
            name = f"{self.registry}/{name.partition('/')[2]}"
        self.tags[name] = build
        self.add("push", name, ",".join(build.layers), "indexed" * self.chance(0.3))
        self.pull(name)
        self.read(f"p{self.pod_count}")

    def pull_huge(self):
        layers = [self.own_layer(self.random.choice((2000, 5000, 9000)), self.random.choice((1, 2, 3, 6)))
                  for _ in range(self.random.randint(1, 3))]
        while layers and sum(self.huge.values()) + sum(sum(size_of(layer)) for layer in layers) > MOST_HUGE:
            layers.pop()
        if layers:
            pod = self.pull_own(layers, [self.random.choice(layers)] if self.chance(0.25) else [])
            self.huge[pod] = sum(sum(size_of(layer)) for layer in layers)

    def replace_huge(self):
        """As the kubelet does when the disk is full: the space of one image goes to the next."""
        if pods := [pod for pod in self.huge if pod not in self.slow]:
            self.add("remove", pod := self.random.choice(pods))
            del self.huge[pod]
            self.pull_huge()

    def give_up(self):
        """Not of a huge image. A lazy pull would have ended by now, and so keep space that overlayfs gets back."""
        if pods := [pod for pod in self.slow if pod not in self.huge]:
            self.add("cancel", pod := self.random.choice(pods))
            self.slow.remove(pod)
