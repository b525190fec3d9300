"""What a history has done so far, and which differences that allows. It predicts no result: those come from overlayfs."""

import enum
from dataclasses import dataclass

from .steps import INDEX_REQUESTS, Build, content_of, is_private, repository_of


class Difference(enum.StrEnum):
    """The rows of "Allowed differences" in docs/use/limits.md."""

    EARLIER_SUCCESS = "earlier-success"
    LAZY_READ = "lazy-read"
    DELETED_IMAGE = "deleted-image"
    REVOKED_CREDENTIALS = "revoked-credentials"
    UNFINISHED_PULL = "unfinished-pull"
    INTERRUPTED_PULL = "interrupted-pull"
    FALSE_CONFIG = "false-config"


# Not a difference: two runs on overlayfs could disagree too.
RACE = "race"


@dataclass
class Pod:
    name: str
    build: Build
    # Why its repository does not serve it, or no longer does.
    loss: Difference | None
    # Whether the registry or the other mirror offered it these when its pull began.
    gets_manifest: bool
    gets_layers: bool
    is_pulling: bool = True
    has_image: bool = False
    is_running: bool = False
    # The registry changed during its pull, or the image was removed meanwhile.
    has_raced: bool = False


class Facts:
    def __init__(self):
        # The last build of each name, also of a deleted one, and the pairs of a repository and a build that it has.
        self.tags, self.stored = {}, set()
        # What the other mirror has of a name: the build, and whether it has the layers.
        self.shared = {}
        self.held, self.pods = set(), {}
        # The contents that have an index, and those that a pull could have brought to the node.
        self.indexed, self.delivered = set(), set()
        self.is_filled = False

    def is_possible(self, step):
        pod = self.pods.get(step.words[0]) if step.words else None
        match step.verb:
            case "pull":
                return not pod and step.words[1] in self.tags
            case "share":
                return step.words[0] in self.tags
            case "rotate":
                return is_private(step.words[0])
            case "cancel":
                return bool(pod and pod.is_pulling)
            case "start":
                return bool(pod and pod.has_image and not pod.is_running)
            case "read" | "stop":
                return bool(pod and pod.is_running)
            case "remove":
                return bool(pod and pod.has_image)
            case "fill":
                return not self.is_filled
        return True

    def apply(self, step):
        subject = step.words[0] if step.words else None
        match step.verb:
            case "push":
                self.tags[subject] = Build.of(step)
                self.stored.add((repository_of(subject), self.tags[subject]))
                self.indexed |= set(self.tags[subject].chain if "indexed" in step.words else ())
                self.race(lambda pod: pod.name == subject or pod.loss)
            case "delete":
                self.stored = {pair for pair in self.stored if pair[0] != subject}
                self.lose(subject, Difference.DELETED_IMAGE)
            case "rotate":
                self.lose(subject, Difference.REVOKED_CREDENTIALS)
            case "share":
                self.shared[subject] = self.tags[subject], "layers" in step.words
                self.race(lambda pod: pod.name == subject or pod.loss)
            case "unshare":
                self.race(lambda pod: pod.name in self.shared and (pod.loss or pod.build != self.tags[pod.name]))
                self.shared.clear()
            case "hold" | "stall" | "throttle":
                self.held.add(subject)
            case "release":
                self.held = set() if subject == "all" else self.held - {subject}
            case "pull":
                self.pods[subject] = self.new_pod(step.words[1], step.words[2:])
            case "cancel":
                self.pods[subject].is_pulling = False
            case "fill":
                self.is_filled = True
            case "start" | "stop":
                self.pods[subject].is_running = step.verb == "start"
            case "remove":
                identity = self.pods[subject].build.identity
                self.race(lambda pod: pod.build.identity == identity)
                for pod in self.pods.values():
                    pod.has_image &= pod.build.identity != identity
        self.race(self.has_rival)
        for pod in self.pods.values():
            if (pod.gets_layers or pod.has_raced) and (pod.is_pulling or pod.has_image):
                self.delivered |= {content_of(layer) for layer in pod.build.layers
                                   if not layer.endswith(".false") and (layer not in self.held or content_of(layer) in self.indexed)}

    def new_pod(self, name, options):
        repository = repository_of(name)
        # The other mirror comes first, and resolves tags too.
        build = self.shared[name][0] if name in self.shared and "digest" not in options else self.tags[name]
        loss = None
        if (repository, build) not in self.stored:
            loss = Difference.DELETED_IMAGE
        elif is_private(repository) and {"old-secret", "anonymous"} & set(options):
            loss = Difference.REVOKED_CREDENTIALS
        offers = [has_layers for other, (shared, has_layers) in self.shared.items()
                  if repository_of(other) == repository and shared == build]
        return Pod(name, build, loss, gets_manifest=not loss or bool(offers), gets_layers=not loss or any(offers))

    def race(self, is_affected):
        for pod in self.pods.values():
            pod.has_raced |= pod.is_pulling and bool(is_affected(pod))

    def has_rival(self, pod):
        """containerd 2 answers a pull with the image that its tag has at the end, which a pull of another build may just have set."""
        return any(other.is_pulling and other.name == pod.name and other.build != pod.build
                   and all(layer not in self.held or content_of(layer) in self.delivered for layer in other.build.layers)
                   for other in self.pods.values())

    def lose(self, repository, loss):
        self.race(lambda pod: repository_of(pod.name) == repository)
        for pod in self.pods.values():
            if repository_of(pod.name) == repository:
                pod.loss = pod.loss or loss

    def end_pull(self, pod, has_succeeded):
        pod.is_pulling, pod.has_image = False, has_succeeded and not pod.has_raced

    def absent_layers(self, pod):
        """Those that no finished pull has brought, as the same blob or in the same chain."""
        present = [other.build for other in self.pods.values() if other.has_image]
        return [layer for depth, layer in enumerate(pod.build.layers, 1)
                if not any(layer in build.layers and not build.is_false or build.chain[:depth] == pod.build.chain[:depth]
                           for build in present)]

    def is_behind_held_pull(self, pod):
        """containerd unpacks a chain for one pull at a time, and either may be the first."""
        return any(layer in self.held and other.build.chain[:depth] == pod.build.chain[:depth]
                   for other in self.pods.values() if other.is_pulling and other is not pod
                   for depth, layer in enumerate(other.build.layers, 1))

    def pull_may_wait(self, pod):
        if self.held & set(self.absent_layers(pod)):
            return Difference.UNFINISHED_PULL
        return RACE if self.held and pod.has_raced or self.is_behind_held_pull(pod) else None

    def pull_may_fail(self, pod):
        if pod.build.is_false:
            return Difference.FALSE_CONFIG
        return Difference.UNFINISHED_PULL if not pod.gets_layers and self.absent_layers(pod) else None

    def pull_may_succeed(self, pod):
        return Difference.EARLIER_SUCCESS if pod.gets_manifest and set(pod.build.chain) <= self.delivered else None

    def read_may_fail(self, pod):
        if pod.build.is_false:
            return Difference.FALSE_CONFIG
        sources = [other for other in self.pods.values() if other is pod or other.has_image and other.build == pod.build]
        return pod.loss if all(source.loss for source in sources) else None

    def read_may_wait(self, pod):
        held = {content_of(layer) for layer in self.held if layer not in INDEX_REQUESTS}
        return Difference.LAZY_READ if held & set(pod.build.chain) else self.read_may_fail(pod)
