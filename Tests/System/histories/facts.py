"""What a history has done so far, and which differences that allows. It predicts no result: those come from overlayfs."""

import collections
import enum
from dataclasses import dataclass

from .steps import FIRST_NODE, HOLDERS, INDEX_REQUESTS, Build, content_of, is_private, repository_of


class Difference(enum.StrEnum):
    """The rows of "Allowed differences" in README.md."""

    EARLIER_SUCCESS = "earlier-success"
    LAZY_READ = "lazy-read"
    DELETED_IMAGE = "deleted-image"
    REVOKED_CREDENTIALS = "revoked-credentials"
    UNFINISHED_PULL = "unfinished-pull"
    INTERRUPTED_PULL = "interrupted-pull"
    FALSE_CONFIG = "false-config"
    FULL_DISK = "full-disk"


# Not a difference: two runs on overlayfs could disagree too.
RACE = "race"
# What each holder may keep.
BUDGET_KIBIBYTES = 12 << 10
# After this long, containerd would have downloaded a small image many times over.
DOWNLOAD_SECONDS = 10


@dataclass(eq=False)
class Pod:
    node: str
    name: str
    build: Build
    # Why its repository does not serve it, or no longer does.
    loss: Difference | None
    # Whether the registry or the other mirror offered it these when its pull began.
    gets_manifest: bool
    gets_layers: bool
    # The options of `copy`, if its image is one.
    copy: tuple[str, ...] | None = None
    # Its pull had a token of its own instead of the repository's password.
    has_token: bool = False
    is_pulling: bool = True
    has_image: bool = False
    is_running: bool = False
    # The registry changed during its pull, or the image was removed meanwhile.
    has_raced: bool = False
    # Another program had filled the node's disk at some time during its pull.
    had_full_disk: bool = False
    # Its pull could not foresee how long a probe would wait: the link has changed since, or its own `read` takes the link.
    is_slowed: bool = False
    # containerd may have unpacked its layers, or the indexer may have missed them.
    may_lack_index: bool = False
    # Since its pull began, nothing has delayed downloads.
    is_undisturbed: bool = True
    # The node must have all of its image by now.
    is_complete: bool = False
    # At some time, no repository of the node's pulls served its image.
    was_refused: bool = False

    @property
    def depends_on_sources(self):
        """Its pull may wait for an incomplete layer: one that a start would wait for too long, or that its repository lacks."""
        return bool(self.build.kibibytes) or self.copy is not None

    @property
    def offered_layers(self):
        """Those that its own repository or the other mirror may give it."""
        return self.build.layers if self.gets_layers or self.has_raced else self.build.layers[:"base" in (self.copy or ())]


class Facts:
    def __init__(self):
        # The last build of each name, also of a deleted one, and the pairs of a repository and a build that it has.
        self.tags, self.stored = {}, set()
        # What the other mirror has of a name: the build, and whether it has the layers.
        self.shared = {}
        self.held, self.pods = set(), {}
        # The contents that have an index, those that anyone could download, and by node those that a pull could have brought.
        self.indexed, self.public, self.delivered = set(), set(), collections.defaultdict(set)
        self.is_filled = False
        # The options of each name that `copy` has made.
        self.copies = {}
        self.nodes, self.frozen, self.flooded, self.paused = {FIRST_NODE}, set(), set(), set()
        # The KiB per second of all registries together, and the pod that was pulled or started last.
        self.limit, self.last_used = None, None

    @property
    def is_calm(self):
        """Nothing delays a pull or a read."""
        return not (self.held or self.frozen or self.flooded or self.limit)

    def is_possible(self, step):
        pod = self.pods.get(step.words[0]) if step.words else None
        if step.verb == "join":
            return step.node not in self.nodes and not self.frozen
        if step.node and step.node not in self.nodes:
            return False
        match step.verb:
            case "copy":
                # Junk must not replace a layer, nor a layer junk.
                return step.words[0] in self.tags and repository_of(step.words[1]) not in map(repository_of, self.tags)
            case "guess":
                return repository_of(step.words[1]) not in map(repository_of, self.tags) and step.node not in self.flooded
            case "push":
                return repository_of(step.words[0]) not in map(repository_of, self.copies)
            case "retained":
                return bool(pod and pod.has_image and self.must_be_retained(pod))
            case "pull":
                return not pod and step.words[1] in self.tags
            case "share":
                return step.words[0] in self.tags and step.words[0] not in self.copies
            case "rotate":
                return is_private(step.words[0])
            case "cancel":
                return bool(pod and pod.is_pulling)
            case "expire":
                return bool(pod and pod.has_token and not pod.is_pulling)
            case "start":
                return bool(pod and pod.has_image and not pod.is_running)
            case "replace":
                return bool(pod and pod.has_image and pod.is_running)
            case "pause" | "resume":
                return step.node not in self.frozen
            case "restart" if step.words[0] == "containerd":
                return step.node not in self.flooded
            case "read" | "probe" | "stop":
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
                self.public |= set(() if is_private(subject) else self.tags[subject].chain)
                self.race(lambda pod: pod.name == subject or pod.loss)
            case "copy":
                self.tags[step.words[1]], self.copies[step.words[1]] = self.tags[subject], step.words[2:]
            case "delete":
                self.stored = {pair for pair in self.stored if pair[0] != subject}
                self.lose(subject, Difference.DELETED_IMAGE)
            case "rotate":
                self.lose(subject, Difference.REVOKED_CREDENTIALS)
            case "expire":
                self.pods[subject].loss = self.pods[subject].loss or Difference.REVOKED_CREDENTIALS
            case "wait" if int(subject) >= DOWNLOAD_SECONDS:
                for pod in self.pods.values():
                    is_easy = pod.is_undisturbed and not (pod.loss or pod.build.kibibytes or self.shares_refused_layer(pod))
                    pod.is_complete |= pod.has_image and is_easy
            case "share":
                chain = self.tags[subject].chain
                given = chain if "layers" in step.words else chain[:"base" in step.words]
                self.shared[subject] = self.tags[subject], given == chain
                self.public |= set(given)
                self.race(lambda pod: pod.name == subject or pod.loss)
            case "unshare":
                self.race(lambda pod: pod.name in self.shared and (pod.loss or pod.build != self.tags[pod.name]))
                self.shared.clear()
            case "hold" | "stall" | "throttle":
                self.held.add(subject)
            case "release":
                self.held = set() if subject == "all" else self.held - {subject}
            case "pull":
                self.pods[subject] = self.new_pod(step.words[1], step.words[2:], step.node)
            case "cancel":
                self.pods[subject].is_pulling = False
            case "fill":
                self.is_filled = True
            case "start" | "stop":
                self.pods[subject].is_running = step.verb == "start"
            case "remove":
                identity = self.pods[subject].build.identity
                self.race(lambda pod: pod.node == step.node and pod.build.identity == identity)
                for pod in self.pods_on(step.node):
                    pod.has_image &= pod.build.identity != identity
        self.apply_to_nodes(step)
        self.race(self.has_rival)
        for pod in self.pods.values():
            pod.was_refused |= bool(self.refusal(pod))
            if pod.is_pulling or pod.has_image:
                self.delivered[pod.node] |= {
                    content_of(layer) for layer in pod.offered_layers
                    if not layer.endswith(".false") and (layer not in self.held or content_of(layer) in self.indexed)}

    def apply_to_nodes(self, step):
        match step.verb, step.words:
            case "join", _:
                self.nodes.add(step.node)
            case "freeze", _:
                self.frozen.add(step.node)
            case ("thaw", _) | ("restart", ("agent", *_)):
                self.frozen.discard(step.node)
            case "pause", _:
                self.paused.add(step.node)
            case "resume", _:
                self.paused.discard(step.node)
            case "flood", _:
                self.flooded.add(step.node)
            case "unflood", _:
                self.flooded.discard(step.node)
            case "limit", (rate,):
                self.limit = int(rate)
            case "unlimit", _:
                self.limit = None
            case "release", ("all",):
                self.limit, self.frozen, self.paused = None, set(), set()
            case ("pull" | "start" | "replace"), (name, *_):
                self.last_used = self.pods[name]
        for name, pod in self.pods.items():
            pod.had_full_disk |= pod.is_pulling and pod.node in self.flooded
            pod.is_undisturbed &= self.is_calm and not self.paused and step.verb != "restart"
            pod.is_slowed |= step.verb == "limit" or (step.verb, step.words) == ("read", (name,))
            pod.may_lack_index |= (step.verb in ("restart", "freeze", "flood", "pause") and step.node == pod.node
                                   or pod.is_pulling and bool(self.held or self.frozen or self.flooded))

    def pods_on(self, node):
        return [pod for pod in self.pods.values() if pod.node == node]

    def new_pod(self, name, options, node=FIRST_NODE):
        repository = repository_of(name)
        if name in self.copies:
            return Pod(node, name, self.tags[name], Difference.DELETED_IMAGE, gets_manifest=True, gets_layers=False, copy=self.copies[name])
        # The other mirror comes first, and resolves tags too.
        build = self.shared[name][0] if name in self.shared and "digest" not in options else self.tags[name]
        loss = None
        if (repository, build) not in self.stored:
            loss = Difference.DELETED_IMAGE
        elif is_private(repository) and {"old-secret", "anonymous"} & set(options):
            loss = Difference.REVOKED_CREDENTIALS
        offers = [has_layers for other, (shared, has_layers) in self.shared.items()
                  if repository_of(other) == repository and shared == build]
        return Pod(node, name, build, loss, gets_manifest=not loss or bool(offers), gets_layers=not loss or any(offers),
                   has_token="token" in options and is_private(repository))

    def race(self, is_affected):
        for pod in self.pods.values():
            pod.has_raced |= pod.is_pulling and bool(is_affected(pod))

    def has_rival(self, pod):
        """containerd 2 answers a pull with the image that its tag has at the end, which a pull of another build may just have set."""
        return any(other.is_pulling and other.name == pod.name and other.build != pod.build
                   and all(layer not in self.held or content_of(layer) in self.delivered[pod.node] for layer in other.build.layers)
                   for other in self.pods_on(pod.node))

    def lose(self, repository, loss):
        self.race(lambda pod: repository_of(pod.name) == repository)
        for pod in self.pods.values():
            if repository_of(pod.name) == repository and not (pod.has_token and loss == Difference.REVOKED_CREDENTIALS):
                pod.loss = pod.loss or loss

    def end_pull(self, pod, has_succeeded):
        pod.is_pulling, pod.has_image = False, has_succeeded and not pod.has_raced

    def end_repeated_pull(self, pod):
        """The kubelet has pulled its image again, with the repository's current password."""
        pod.loss, pod.has_token = self.repeated_pull_may_fail(pod), False

    def absent_layers(self, pod):
        """Those that no finished pull has brought, as the same blob or in the same chain."""
        present = [other.build for other in self.pods_on(pod.node) if other.has_image]
        return [layer for depth, layer in enumerate(pod.build.layers, 1)
                if not any(layer in build.layers and not build.is_false or build.chain[:depth] == pod.build.chain[:depth]
                           for build in present)]

    def is_behind_held_pull(self, pod):
        """containerd unpacks a chain for one pull at a time, and either may be the first."""
        return any(layer in self.held and other.build.chain[:depth] == pod.build.chain[:depth]
                   for other in self.pods_on(pod.node) if other.is_pulling and other is not pod
                   for depth, layer in enumerate(other.build.layers, 1))

    def is_held(self, pod):
        return any(content_of(layer) in pod.build.chain for layer in self.held if layer not in INDEX_REQUESTS)

    def pull_may_wait(self, pod):
        if pod.node in self.frozen:
            return Difference.INTERRUPTED_PULL
        if self.held & set(self.absent_layers(pod)):
            return Difference.UNFINISHED_PULL
        if (pod.depends_on_sources or self.shares_refused_layer(pod)) and self.is_held(pod) or pod.loss and pod.node in self.paused:
            return Difference.LAZY_READ
        return RACE if self.held and pod.has_raced or self.is_behind_held_pull(pod) else None

    def pull_may_time_out(self, pod):
        """It waits only so long for a layer that was refused before. The kubelet's retry must then succeed."""
        is_valid = not (pod.loss or pod.build.is_false)
        return Difference.LAZY_READ if is_valid and self.is_held(pod) and self.shares_refused_layer(pod) else None

    def pull_may_fail(self, pod):
        if pod.build.is_false:
            return Difference.FALSE_CONFIG
        if pod.had_full_disk:
            return Difference.FULL_DISK
        if not pod.gets_layers and self.absent_layers(pod):
            return Difference.UNFINISHED_PULL
        if not pod.gets_layers and self.shares_refused_layer(pod):
            return pod.loss
        return self.read_may_fail(pod) if pod.depends_on_sources else None

    def shares_refused_layer(self, pod):
        """Its pull then returns only once a source delivers."""
        return any(other.was_refused and set(other.build.chain) & set(pod.build.chain)
                   for other in self.pods_on(pod.node) if other is not pod)

    def may_be_unlisted(self, pod):
        """chunkd removes an image from containerd only if one of its layers has been refused."""
        return pod.was_refused or self.shares_refused_layer(pod)

    def repeated_pull_may_fail(self, pod):
        if pod.build.is_false:
            return Difference.FALSE_CONFIG
        return None if (repository_of(pod.name), pod.build) in self.stored else Difference.DELETED_IMAGE

    def forbidden(self, pod):
        """The contents that it must not read: they are private, and no pull has brought them to its node."""
        return set(pod.build.chain) - self.delivered[pod.node] - self.public

    def pull_may_succeed(self, pod):
        """With an index of its own, a pull need not notice that the layers are junk."""
        is_in_cluster = set(pod.build.chain) <= set().union(*self.delivered.values())
        may_have_layers = pod.gets_manifest and is_in_cluster and not self.forbidden(pod)
        return Difference.EARLIER_SUCCESS if may_have_layers or "index" in (pod.copy or ()) else None

    def read_may_fail(self, pod):
        if pod.build.is_false:
            return Difference.FALSE_CONFIG
        return self.refusal(pod)

    def refusal(self, pod):
        """Why the node may be unable to complete its image."""
        sources = [other for other in self.pods_on(pod.node) if other is pod or other.has_image and other.build == pod.build]
        return pod.loss if all(source.loss and not source.is_complete for source in sources) else None

    def read_may_wait(self, pod, is_probe=False):
        """A slow link excuses a probe only if the pull could not foresee it."""
        pods = list(self.pods.values())
        place = pods.index(pod)
        # An earlier pod of the same image on another node needs no other data, whichever command it runs.
        rivals = [other for other in pods[:place] if other.build != pod.build or other.node == pod.node] + pods[place + 1:]
        has_link_to_itself = not pod.is_slowed and not any(other.build.kibibytes for other in rivals)
        is_slow = self.limit and not (is_probe and has_link_to_itself)
        is_agent_silent = pod.node in self.frozen or is_probe and self.frozen
        return Difference.LAZY_READ if self.is_held(pod) or is_slow or is_agent_silent else self.read_may_fail(pod)

    def download_seconds(self):
        """The longest that the limit can delay a pull on overlayfs, where all others share the link."""
        return sum(pod.build.kibibytes for pod in self.pods.values()) / self.limit if self.limit else 0

    def must_be_retained(self, pod):
        """docs/use/retention.md: the image that was used last outranks all but those of running containers."""
        others = [other for other in self.pods.values() if other is not pod]
        is_calm = self.is_calm and not self.paused
        is_ordinary = not (pod.loss or pod.build.is_false or pod.may_lack_index or pod.node in HOLDERS)
        is_new = not any(set(other.build.chain) & set(pod.build.chain) for other in others)
        fits = pod.build.kibibytes + sum(other.build.kibibytes for other in others if other.is_running) <= BUDGET_KIBIBYTES / 2
        return pod is self.last_used and bool(self.nodes & set(HOLDERS)) and is_calm and is_ordinary and is_new and fits
