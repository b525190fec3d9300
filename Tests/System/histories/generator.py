"""Makes a history from a seed. It knows what people do with images, and nothing of what should happen then."""

import random

from .steps import INDEX_REQUESTS, Build, content_of, is_private, parse, repository_of

# The moves and their weights. Each history uses only some, so that those meet each other often.
MOVES = {"deploy": 4, "sibling": 4, "again": 2, "move_tag": 2, "promote": 4, "retire": 3, "rotate": 5, "recompress": 2, "forge": 2,
         "intrude": 1, "run": 3, "stop": 4, "remove": 2, "collect": 1, "hold": 1, "hold_index": 0.5, "release": 1, "cancel": 2,
         "unshare": 2, "restart": 1.5}
# More than this would use up containerd's concurrent downloads, and nothing would be left to compare.
MOST_HELD = 2
MOST_FINAL_READS = 3
CONTENTS = "abcdefghijklmnopqrstuvwxyz"


def generate(seed):
    return Generator(random.Random(seed)).history()


class Generator:
    """Its state is a guess that makes most steps possible. The others are skipped when the history runs."""

    moves = MOVES

    def __init__(self, source):
        self.random, self.lines = source, []
        self.tags, self.held, self.running, self.waiting, self.shared = {}, [], [], [], False
        # The name and the build of each pod's pull.
        self.pods, self.pod_count, self.layer_count = {}, 0, 0
        self.odds = {"private": source.choice((0, 0.5, 1, 1)), "indexed": source.choice((0, 0.5, 1, 1)),
                     "mirrored": source.choice((0, 0, 0.5, 1)), "slow": source.choice((0.2, 0.6, 0.6)),
                     "digest": source.choice((0, 0.3)), "run": source.choice((0.1, 0.6))}

    def history(self):
        self.chosen = self.choose_moves()
        self.deploy()
        self.make_moves(self.random.randint(4, 8))
        if self.waiting and self.chance(0.5):
            # Other pods come and go meanwhile.
            self.stop()
            self.run()
        self.finish()
        return parse("\n".join(self.lines))

    def choose_moves(self):
        return [move for move in self.moves if move == "deploy" or self.random.random() < 0.5]

    def make_moves(self, left):
        while left:
            before = len(self.lines)
            getattr(self, self.random.choices(self.chosen, [self.moves[move] for move in self.chosen])[0])()
            left -= len(self.lines) > before

    def finish(self):
        if self.held:
            self.add("release all")
        newest = {build.identity: pod for pod, (_, build) in self.pods.items()}
        for pod in list(newest.values())[-MOST_FINAL_READS:]:
            self.read(pod)

    def add(self, *words):
        self.lines.append(" ".join(word for word in words if word))

    def chance(self, odds):
        return self.random.random() < self.odds.get(odds, odds)

    def recent(self, choices):
        """Prefers the last ones: faults need several steps on the same image."""
        choices = list(choices)
        return self.random.choices(choices, [3 ** place for place in range(len(choices))])[0]

    def new_layers(self, count):
        self.layer_count += count
        return tuple(CONTENTS[number % len(CONTENTS)] for number in range(self.layer_count - count, self.layer_count))

    def new_pod(self):
        self.pod_count += 1
        return f"p{self.pod_count}"

    def new_name(self):
        registry = "mirrored" if self.chance("mirrored") else self.random.choice(("plain", "tokens"))
        return f"{registry}/{'private' if self.chance('private') else 'public'}-{self.random.randint(1, 4)}:{self.random.randint(1, 2)}"

    def known_build(self):
        return self.tags[self.recent(self.tags)]

    def publish(self, name, build):
        self.tags.pop(name, None)
        self.tags[name] = build
        self.add("push", name, ",".join(build.layers), "indexed" * (self.chance("indexed") and not build.is_false),
                 "rebuilt" * build.is_rebuilt)
        if name.startswith("mirrored/") and self.chance(0.7):
            self.shared, part = True, self.random.random()
            self.add("share", name, "index" * (part < 0.15 or part > 0.65), "layers" * (part < 0.3))
        known = {layer for _, pulled in self.pods.values() for layer in pulled.layers}
        if (new := [layer for layer in build.layers if layer not in known]) and self.chance("slow"):
            self.hold_layer(self.recent(new))
        self.pull(name)

    def pull(self, name, secret=""):
        pod, build = self.new_pod(), self.tags[name]
        self.add("pull", pod, name, "digest" * self.chance("digest"), secret)
        if secret:
            return
        self.pods[pod] = name, build
        if set(build.layers) & set(self.held):
            self.waiting.append(pod)
        elif self.chance("run"):
            self.read(pod) if self.chance(0.6) else self.start(pod)

    def start(self, pod):
        if pod not in self.running:
            self.running.append(pod)
            self.add("start", pod)

    def read(self, pod):
        self.start(pod)
        self.add("read", pod)

    def hold_layer(self, layer):
        if layer not in self.held and len(self.held) < MOST_HELD:
            self.held.append(layer)
            self.add("stall" if self.chance(0.7) else "hold", layer)

    def pulled(self):
        return [pod for pod in self.pods if pod not in self.waiting]

    def deploy(self):
        self.publish(self.new_name(), Build(self.new_layers(self.random.randint(1, 3))))

    def relative(self):
        """An image on the same base, its base alone, the same layers in another order, or with another config."""
        layers = tuple(layer for layer in self.known_build().layers if not layer.endswith(".false")) or self.new_layers(1)
        base = layers[:self.random.randint(1, max(1, len(layers) - 1))]
        kind = self.random.choices(("child", "base", "reordered", "rebuilt"), (5, 1, 1, 1))[0]
        if kind == "child":
            return Build(base + self.new_layers(1))
        return Build({"base": base, "reordered": layers[::-1], "rebuilt": layers}[kind], kind == "rebuilt")

    def sibling(self):
        self.publish(self.new_name(), self.relative())

    def move_tag(self):
        self.publish(self.recent(self.tags), self.relative())

    def again(self):
        self.pull(self.recent(self.tags))

    def promote(self):
        build, target = self.known_build(), self.new_name()
        origins = {repository_of(name) for name in self.tags if self.tags[name] == build} - {repository_of(target)}
        self.publish(target, build)
        if origins and self.chance(0.5):
            self.delete(*sorted(origins))

    def retire(self):
        self.delete(repository_of(self.random.choice(list(self.tags))))

    def delete(self, *repositories):
        """Their names are usually forgotten, since little can happen to a pull that fails."""
        for repository in repositories:
            self.add("delete", repository)
        if self.chance(0.8):
            self.tags = {name: build for name, build in self.tags.items() if repository_of(name) not in repositories} or self.tags

    def rotate(self):
        if names := [name for name in self.tags if is_private(name)]:
            name = self.recent(names)
            self.add("rotate", repository_of(name))
            if self.chance(0.8):
                self.pull(name)

    def intrude(self):
        if names := [name for name in self.tags if is_private(name)]:
            self.pull(self.recent(names), self.random.choice(("old-secret", "anonymous")))

    def recompress(self):
        suffix = self.random.choice((".zstd", ".gzip9"))
        layers = tuple(content_of(layer) + suffix for layer in self.known_build().layers)
        self.publish(self.new_name(), Build(layers + self.new_layers(self.random.randint(0, 1))))

    def forge(self):
        """A tenant names the chain of another image, which is pulled before or after."""
        is_first = self.chance(0.5)
        victim = self.new_layers(self.random.randint(1, 2)) if is_first else tuple(map(content_of, self.known_build().layers))
        honest = self.random.randrange(len(victim))
        layers = victim[:honest] + tuple(f"{layer}.false" for layer in victim[honest:])
        self.publish("plain/tenant:1", Build(layers + self.new_layers(self.random.randint(0, 1))))
        if is_first:
            self.publish(self.new_name(), Build(victim))

    def run(self):
        if pods := self.pulled():
            self.read(self.recent(pods))

    def stop(self):
        if not self.running and (pods := self.pulled()):
            self.start(self.recent(pods))
        if self.running:
            self.add("stop", self.running.pop(self.random.randrange(len(self.running))))
            if self.chance(0.7):
                self.collect()

    def remove(self):
        if pods := self.pulled():
            pod = self.recent(pods)
            self.add("remove", pod)
            name, build = self.pods[pod]
            self.pods = {other: pull for other, pull in self.pods.items() if pull[1].identity != build.identity}
            if pod in self.running:
                self.read(pod)
            if name in self.tags and self.chance(0.5):
                self.pull(name)

    def collect(self):
        self.add("collect")

    def hold(self):
        self.hold_layer(self.random.choice(self.known_build().layers))

    def hold_index(self):
        if not set(INDEX_REQUESTS) & set(self.held):
            self.held.append(requests := self.random.choice(INDEX_REQUESTS))
            self.add("hold", requests)
            self.sibling()
            self.held.remove(requests)
            self.add("release", requests)

    def release(self):
        if self.held:
            self.add("release", self.held.pop(self.random.randrange(len(self.held))))
            self.waiting = [pod for pod in self.waiting if pod in self.pods and set(self.pods[pod][1].layers) & set(self.held)]

    def cancel(self):
        if pods := [pod for pod in self.waiting if pod in self.pods]:
            pod = self.random.choice(pods)
            self.add("cancel", pod)
            name, _ = self.pods.pop(pod)
            if name in self.tags and self.chance(0.5):
                self.pull(name)

    def unshare(self):
        if self.shared:
            self.shared = False
            self.add("unshare")

    def restart(self):
        self.add("restart", self.random.choice(("agent", "agent", "chunksnap")), "killed" * self.chance(0.5))
