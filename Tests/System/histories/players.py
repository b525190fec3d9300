"""Runs a history on overlayfs, and then on chunkd, which must keep up with that record step by step."""

import collections
import concurrent.futures
import contextlib
import os
import shutil
import signal
import threading
import time
from dataclasses import dataclass, field

import grpc
import rig
from rig.cri import TIMEOUT

from .contention import EVICTION_PERCENT, KUBELET_SECONDS, is_delayed
from .facts import RACE, Difference, Facts, Pod
from .registries import Contents
from .steps import HOLDERS, INDEX_REQUESTS, READS, STARTS, Step, content_of

# The containers get their shell from the host, so that images can be tiny.
BUSYBOX = shutil.which("busybox")
READ_ALL = ("/busybox", "sh", "-c", "/busybox sha256sum /data/*")
HASH = ("/busybox", "sha256sum")
# A probe reads the beginning of each file, as a program does at its start: by default the share that chunkd assumes.
# Kubernetes' default liveness probe allows it this long.
PROBE_PERCENT, PROBE_SECONDS = "25", 30
PROBE = ("/busybox", "sh", "-eo", "pipefail", "-c",
         "for file in /data/*; do sum=$(/busybox head -c $(($(/busybox stat -c %s $file) * $0 / 100)) $file"
         " | /busybox sha256sum); echo $sum $file; done")
# After a freeze, an agent counts as down until it has connected again.
RECONNECTION_SECONDS = 10
# How long a pod gets to read what it must not.
TRESPASS_SECONDS = 15
# How long to watch an operation that need not finish: alone, and beside others, for which it may wait without a trace.
# These times decide only how much a history covers.
GLANCE_SECONDS, SHORT_GLANCE_SECONDS = 3, 0.5
# With contention, pulls do not share containerd's downloads, so the end of one is worth a longer wait.
CONTENDED_GLANCE_SECONDS = 10
# containerd 2 gives up a request after 30 s without a response, with any snapshotter.
REQUEST_SECONDS = 25
# A page whose read has failed fails again for a second.
FAILED_PAGE_SECONDS = 1.5
# chunksnap stalls until containerd is up, but no longer than this.
STALL_SECONDS = 10
# The background downloads of a paused node.
PAUSED_RATE = "10KiB/s"


class Mismatch(Exception):
    """`kind` is the same for the same fault in a shorter history."""

    def __init__(self, kind, place, detail):
        super().__init__(f"{kind}: {detail}")
        self.kind, self.place = kind, place


class NoReference(Exception):
    """containerd alone cannot play the history, since its disk is full."""


@dataclass(frozen=True)
class Outcome:
    value: str = ""
    error: str | None = None


@dataclass(eq=False)
class Operation:
    place: int
    step: Step
    pod: Pod | None
    future: object
    began: float = field(default_factory=time.monotonic)
    # What allowed it to fail at some time since it began.
    excuse: Difference | None = None
    has_lost_agent: bool = False

    def __str__(self):
        return f"`{self.step}` (step {self.place + 1})"

    def outcome(self):
        try:
            result = self.future.result()
        except grpc.RpcError as error:
            return Outcome(error=error.details())
        except rig.Failed as error:
            return Outcome(error=str(error))
        if self.step.verb in READS:
            return Outcome(result.stdout.decode(), f"status {result.exit_code}: {result.stderr.decode()}" if result.exit_code else None)
        return Outcome(result.image_ref if self.step.verb == "pull" else "")


@dataclass
class Record:
    """What happened on overlayfs, by the place of the step that began it."""

    performed: set[int] = field(default_factory=set)
    # The place of the step after which it had ended.
    ends: dict[int, int] = field(default_factory=dict)
    # None for a pull that has raced.
    outcomes: dict[int, Outcome | None] = field(default_factory=dict)
    seconds: dict[int, float] = field(default_factory=dict)
    # With contention: the free bytes after each step. This disk is not filled, so that it shows what the history needs.
    free: list[int] = field(default_factory=list)


def in_background(action):
    future = concurrent.futures.Future()

    def work():
        try:
            future.set_result(action())
        except Exception as error:
            future.set_exception(error)

    future.set_running_or_notify_cancel()
    threading.Thread(target=work, daemon=True).start()
    return future


def wait(seconds, condition):
    end = time.monotonic() + seconds
    while not condition() and time.monotonic() < end:
        time.sleep(0.01)
    return condition()


class Player:
    """Performs steps on `Machines`. `patience` is the time for an operation that must finish."""

    def __init__(self, machines, contents, patience):
        self.machines, self.contents, self.patience = machines, contents, patience
        self.containerds, self.disk = machines.containerds, machines.contended_disk
        self.facts, self.open = Facts(), []
        self.images, self.containers = {}, {}
        self.place, self.arrivals = 0, collections.Counter()

    def play(self, history):
        for self.place, step in enumerate([*history, Step("release", ("all",))]):
            if self.takes(step):
                self.arrivals = self.count_arrivals()
                self.facts.apply(step)
                self.contents.apply(step)
                self.perform(step)
            self.settle(step)

    def takes(self, step):
        return self.facts.is_possible(step)

    def perform(self, step):
        name = step.words[0] if step.words else None
        pod, containerd, future = self.facts.pods.get(name), self.containerds.get(step.node), None
        if step.verb in ("cancel", "stop", "replace"):
            self.abandon(pod, ("pull",) if step.verb == "cancel" else READS)
        match step.verb:
            case "join":
                self.machines.join(step.node)
            case "flood":
                self.machines.disk(step.node).flood(int(step.words[1]) << 20)
            case "unflood":
                self.machines.disk(step.node).remove_filler()
            case "pull":
                future = self.begin_pull(step)
            case "start" | "replace":
                future = self.begin_start(name)
            case "read" | "probe":
                command = READ_ALL if step.verb == "read" else (*PROBE, *(step.words[1:] or [PROBE_PERCENT]))
                future = containerd.begin("Runtime", "ExecSync", container_id=self.containers[name].name, cmd=command)
            case "stop":
                future = in_background(lambda: containerd.end(self.containers.pop(name)))
            case "remove":
                future = containerd.begin("Image", "RemoveImage", image={"image": self.images[name]})
            case "collect":
                future = in_background(self.collect_garbage)
        if future:
            self.open.append(Operation(self.place, step, pod, future))

    def collect_garbage(self):
        for node in self.facts.nodes:
            self.containerds[node].collect_garbage()

    def begin_pull(self, step):
        name, options = step.words[1], step.words[2:]
        image = {"image": self.contents.reference(name, "digest" in options)}
        return self.containerds[step.node].begin("Image", "PullImage", image=image, auth=self.contents.login(name, options, step.words[0]))

    def begin_start(self, name):
        """As in a rolling update, an old container ends only after the new one has started."""
        def start():
            containerd, old = self.containerds[name[0]], self.containers.get(name)
            self.containers[name] = containerd.run_reference(self.images[name], host_files=[BUSYBOX])
            if old:
                containerd.end(old)

        return in_background(start)

    def abandon(self, pod, verbs):
        for operation in [each for each in self.open if each.pod is pod and each.step.verb in verbs]:
            self.open.remove(operation)
            # A read ends with its container.
            if operation.step.verb == "pull":
                operation.future.cancel()

    def close(self, operation):
        self.open.remove(operation)
        outcome = operation.outcome()
        if operation.step.verb == "pull":
            self.facts.end_pull(operation.pod, not outcome.error)
            self.images[operation.step.words[0]] = outcome.value
            if outcome.error and operation.pod.had_full_disk:
                # What it has written may have taken the last bytes.
                with contextlib.suppress(rig.Failed):
                    self.containerds[operation.step.node].collect_garbage()
        return outcome

    def count_arrivals(self):
        with self.contents.registries.holds.changed:
            return self.contents.registries.holds.arrivals.copy()

    def glance(self, operation):
        """Lets a new operation get as far as it can: to its end, or to a download that is held."""
        if operation.place == self.place:
            keys = [self.contents.key(layer) for layer in operation.pod.build.layers]
            is_alone = operation.step.verb == "pull" and not any(
                other is not operation and set(other.pod.build.chain) & set(operation.pod.build.chain) for other in self.open if other.pod)
            wait(GLANCE_SECONDS if is_alone else SHORT_GLANCE_SECONDS,
                 lambda: operation.future.done() or any((self.count_arrivals() - self.arrivals)[key] for key in keys))

    def clean_up(self):
        """Leaves containerd with only its pod, and the registries without this history."""
        def remove_all():
            for operation in self.open:
                if not operation.future.cancel():
                    wait(self.patience, operation.future.done)
            for pod, container in self.containers.items():
                self.containerds[pod[0]].end(container)
            for containerd in self.containerds.values():
                for image in containerd.cri("Image", "ListImages").images:
                    if containerd.pause.reference not in image.repo_tags:
                        containerd.cri("Image", "RemoveImage", image={"image": image.id})

        self.contents.registries.holds.release_all()
        for disk in self.machines.disks.values():
            disk.remove_filler()
        try:
            in_background(remove_all).result(self.patience)
        except (TimeoutError, rig.Failed) as error:
            raise Mismatch("the final removals fail", self.place, str(error) or "they do not finish") from None
        finally:
            self.contents.clear()


class Reference(Player):
    def __init__(self, machines, registries, salt):
        super().__init__(machines, Contents(registries, salt, is_for_chunkd=False), TIMEOUT)
        self.record = Record()

    def perform(self, step):
        self.record.performed.add(self.place)
        super().perform(step)
        # Without an agent, nothing is frozen.
        self.facts.frozen.clear()

    def settle(self, step):
        for operation in list(self.open):
            if operation.step.verb != "pull" or not self.facts.held:
                if not wait(self.patience, operation.future.done):
                    raise rig.Failed(f"{operation} does not finish on overlayfs")
            elif self.facts.pull_may_wait(operation.pod):
                self.glance(operation)
            elif operation.place == self.place or step.verb in ("release", "cancel"):
                # Other pulls may have all of containerd's concurrent downloads.
                glance = CONTENDED_GLANCE_SECONDS if self.disk else GLANCE_SECONDS
                wait(glance if len(self.open) > 1 else self.patience, operation.future.done)
            if operation.future.done():
                self.note(operation)
        # Without garbage, overlayfs never has a layer merely because its collector is late.
        if step.verb in ("stop", "cancel"):
            self.collect_garbage()
        if self.disk:
            self.record.free.append(self.disk.free())

    def note(self, operation):
        outcome = self.close(operation)
        if outcome.error and operation.step.verb != "pull":
            raise (NoReference if self.facts.flooded else rig.Failed)(f"{operation} fails on overlayfs: {outcome.error}")
        self.record.ends[operation.place] = self.place
        self.record.seconds[operation.place] = time.monotonic() - operation.began
        self.record.outcomes[operation.place] = None if operation.step.verb == "pull" and operation.pod.has_raced else outcome


class Comparison(Player):
    # A lazy pull must leave an eighth of a small disk: docs/operate/storage.md, "Reserved space".
    least_percent = 13
    # The logs of two SQLite databases. They do not grow with the images, and matter only on so small a disk.
    fixed_bytes = 8 << 20

    def __init__(self, machines, registries, salt, record, patience):
        super().__init__(machines, Contents(registries, salt, is_for_chunkd=True), patience)
        self.nodes, self.record = machines.nodes, record
        # The nodes whose agents have got SIGSTOP.
        self.stopped = set()
        # Those whose background downloads have been limited.
        self.limited = set()
        # When each agent last got that or SIGCONT.
        self.thawed = collections.defaultdict(lambda: -RECONNECTION_SECONDS)
        # The verbs whose outcomes were equal, and the allowed differences that were seen.
        self.tally, self.late = collections.Counter(), set()
        self.last_failed_read = 0
        # Once the disk is filled: the share of it that overlayfs leaves free at the least.
        self.percent_left = None

    def takes(self, step):
        # A restart of containerd fails its calls with any snapshotter.
        breaks_calls = step.verb == "restart" and step.words[0] == "containerd" and self.open
        return self.place in self.record.performed and not breaks_calls and super().takes(step)

    def perform(self, step):
        self.signal_agents(self.facts.frozen)
        self.limit_agents(self.facts.paused)
        if step.verb == "restart" and step.words[0] == "containerd":
            self.restart_containerd(step)
        elif step.verb == "restart":
            self.restart(step.node, {"agent": "chunkd"}.get(step.words[0], step.words[0]), "killed" in step.words)
        if step.verb == "wait":
            # Deadlines are what this step tests.
            time.sleep(int(step.words[0]))
        if step.verb == "retained":
            self.check_retained(step)
        if step.verb == "guess":
            self.check_guess(step)
        if step.verb == "replace":
            self.check_refusal(step)
        if step.verb == "fill":
            self.fill(max(int(step.words[0]), self.least_percent))
        if step.verb in READS:
            time.sleep(max(0, self.last_failed_read + FAILED_PAGE_SECONDS - time.monotonic()))
        super().perform(step)
        for operation in self.open:
            if operation.step.verb == "pull" and operation.step.node in self.stopped:
                operation.excuse = Difference.INTERRUPTED_PULL

    def signal_agents(self, frozen):
        for node in self.stopped ^ frozen:
            os.kill(self.nodes[node].processes["chunkd"].pid, signal.SIGSTOP if node in frozen else signal.SIGCONT)
            self.thawed[node] = time.monotonic()
        self.stopped = set(frozen)

    def limit_agents(self, paused):
        for node in self.limited ^ paused:
            self.nodes[node].text("limits", "--prefetch", PAUSED_RATE if node in paused else "none")
        self.limited = set(paused)

    def clean_up(self):
        self.signal_agents(set())
        # After a mismatch, the agent may be gone.
        with contextlib.suppress(rig.Failed):
            self.limit_agents(set())
        super().clean_up()

    def listed(self, node):
        """The IDs of the images that the kubelet would not pull."""
        return {image.id for image in self.containerds[node].cri("Image", "ListImages").images}

    def is_listed(self, name):
        return self.images[name] in self.listed(name[0])

    def restart_containerd(self, step):
        node, containerd = self.nodes[step.node], self.containerds[step.node]
        expected = {containerd.pause.config} | {self.images[name] for name, pod in self.facts.pods.items()
                                                if pod.node == step.node and pod.has_image and not self.facts.may_be_unlisted(pod)}
        containerd.channel.close()
        containerd.process.stop()
        chunksnap = node.processes["chunksnap"].pid if "stalled" in step.words else None
        if chunksnap:
            os.kill(chunksnap, signal.SIGSTOP)
        started = in_background(containerd.start)
        if chunksnap:
            wait(STALL_SECONDS, started.done)
            os.kill(chunksnap, signal.SIGCONT)
        started.result()
        try:
            rig.until(self.patience, "containerd lists its images", lambda: expected <= self.listed(step.node))
        except rig.Failed as error:
            raise Mismatch("image is lost", self.place, f"`{step}` (step {self.place + 1}): {error}; "
                           f"{len(expected - self.listed(step.node))} of {len(expected)} are missing") from None
        self.tally["images after a restart"] += 1

    def check_refusal(self, step):
        """A replacement must not inherit a refusal. Either the old container can read everything, or the kubelet has to pull."""
        name, containerd = step.words[0], self.containerds[step.node]
        pod, end = self.facts.pods[name], time.monotonic() + self.patience
        if not self.facts.refusal(pod) or not self.facts.is_calm or pod.build.is_false:
            return
        while not pod.is_complete and self.is_listed(name):
            if time.monotonic() > end:
                raise Mismatch("refused image stays", self.place, f"`{step}` (step {self.place + 1}): the old container cannot "
                               f"read its files, and containerd still lists the image after {self.patience:.0f} s")
            read = containerd.begin("Runtime", "ExecSync", container_id=self.containers[name].name, cmd=READ_ALL)
            with contextlib.suppress(rig.Failed):
                rig.until(end - time.monotonic(), "the read ends", lambda read=read: read.done() or not self.is_listed(name))
            pod.is_complete = not (read.cancel() or read.exception() or read.result().exit_code)
            time.sleep(0 if pod.is_complete else FAILED_PAGE_SECONDS)

    def pull_again(self, operation):
        """Follows a start whose image is no longer listed, as the kubelet does with `IfNotPresent`."""
        name, pod = operation.step.words[0], operation.pod
        if not self.facts.may_be_unlisted(pod):
            raise Mismatch("image is lost", self.place, f"{operation} finds no image, although no registry has refused it")
        self.open.remove(operation)
        pod.is_running = False
        if not self.facts.is_calm:
            # The pull would wait for its source, so the pod stays pending.
            self.tally[Difference.LAZY_READ] += 1
            return
        reference = self.contents.reference_of(pod)
        pull = Operation(self.place, Step("pull", (name, pod.name, "digest")), pod, self.containerds[pod.node].begin(
            "Image", "PullImage", image={"image": reference}, auth=self.contents.login(pod.name)))
        if not wait(self.patience, pull.future.done):
            pull.future.cancel()
            raise Mismatch("pull waits", self.place, f"the pull for {operation} does not finish")
        if error := pull.outcome().error:
            self.allow(self.facts.repeated_pull_may_fail(pod), "pull fails", f"the pull for {operation} gives: {error}")
            return
        self.facts.end_repeated_pull(pod)
        start = Operation(self.place, operation.step, pod, self.begin_start(name))
        if not wait(self.patience, start.future.done):
            raise Mismatch("start waits", self.place, f"{operation} does not finish after a new pull")
        if error := start.outcome().error:
            self.allow(pod.loss, "start fails", f"after a new pull, {operation} gives: {error}")
            return
        pod.is_running = True
        self.tally["pulled again"] += 1

    def check_guess(self, step):
        """overlayfs refuses every native image, so the tenant reads nothing there."""
        _, repository, layer = step.words
        image, content = {"image": self.contents.push_checksums(repository, layer)}, content_of(layer)
        pull = Operation(self.place, Step("pull", (f"{step.node}0", f"{repository}:1")), None,
                         self.containerds[step.node].begin("Image", "PullImage", image=image, auth=self.contents.login(repository)))
        wait(self.patience, pull.future.done)
        if pull.future.cancel() or pull.outcome().error:
            self.tally["refused guess"] += 1
        elif not self.trespass(f"{step.node} guess {self.place}", pull.outcome().value, [content]):
            self.tally["unreadable guess"] += 1
        elif content in self.facts.public:
            self.tally["guess of public data"] += 1
        else:
            raise Mismatch("leak", self.place, f"`{step}` (step {self.place + 1}): a pod reads {content} by its checksums alone")

    def check_retained(self, step):
        """The one rule that overlayfs cannot give, since it has no holders."""
        image, _ = self.contents.build(self.facts.pods[step.words[0]].build)
        holder = self.nodes[min(self.facts.nodes & set(HOLDERS))]

        def state():
            rows = holder.request("/v1/cluster")["images"]
            return next((row.get("retention", {}) for row in rows if row.get("manifestDigest") == image.manifest), {})

        try:
            rig.until(self.patience, "a holder has a copy", lambda: state().get("copies"))
        except rig.Failed as error:
            raise Mismatch("not retained", self.place, f"`{step}` (step {self.place + 1}): {error}; found {state()}") from None
        self.tally[step.verb] += 1

    def fill(self, percent):
        """The other data grows as chunkd's caches yield, and never takes the last bytes."""
        size = min(self.record.free[self.place:]) - self.disk.share(percent) - self.fixed_bytes
        spared = self.disk.share(min(percent, self.least_percent) - 1)
        if not wait(KUBELET_SECONDS, lambda: self.disk.grow_filler(size, spared)):
            raise Mismatch("disk pressure", self.place, f"{size >> 20} MiB of other data fit on overlayfs, but not beside chunkd's")
        self.percent_left = percent if size >= 0 else None

    def check_disk(self):
        if self.percent_left is not None and self.percent_left > EVICTION_PERCENT:
            if not wait(KUBELET_SECONDS, lambda: self.disk.free() >= self.disk.share(EVICTION_PERCENT)):
                raise Mismatch("disk pressure", self.place, f"{self.disk.free() / self.disk.share(1):.0f} % are free after "
                               f"{KUBELET_SECONDS} s, and on overlayfs never less than {self.percent_left} %")
            self.tally["free space"] += 1

    def restart(self, name, daemon, is_killed):
        node, containerd = self.nodes[name], self.containerds[name]
        node.kill(daemon) if is_killed else node.processes.pop(daemon).stop()
        node.start(daemon)
        operations = [operation for operation in self.open if operation.step.node == name]
        for operation in operations:
            operation.has_lost_agent |= daemon == "chunkd"
        if daemon == "chunksnap":
            containerd.retry(lambda: containerd.usage(containerd.pause))
            for operation in operations:
                if operation.step.verb == "pull":
                    operation.excuse = Difference.INTERRUPTED_PULL

    def settle(self, _):
        # Pulls come first, since one that ends gives reads another source.
        for operation in sorted(self.open, key=lambda each: each.step.verb != "pull"):
            if self.follow(operation):
                self.judge(operation)
        for node in self.nodes.values():
            for daemon, process in node.processes.items():
                if process.child.poll() is not None:
                    raise Mismatch(f"{daemon} exits", self.place, f"status {process.child.returncode} on {node.name}")
        self.check_disk()

    def follow(self, operation):
        """Waits as long as overlayfs and the allowed differences say. Returns whether the operation has ended."""
        verb, excuse = operation.step.verb, None
        if verb == "pull":
            excuse = self.facts.pull_may_wait(operation.pod)
            operation.excuse = operation.excuse or self.facts.pull_may_time_out(operation.pod)
        elif verb in READS:
            excuse = self.facts.read_may_wait(operation.pod, is_probe=verb == "probe")
            operation.excuse = operation.excuse or self.facts.read_may_fail(operation.pod)
        is_due = self.record.ends.get(operation.place, float("inf")) <= self.place
        if is_due and not excuse:
            if not wait(self.patience + self.facts.download_seconds() * (verb == "pull"), operation.future.done):
                held = f"while {', '.join(sorted(self.facts.held))} is held" if self.facts.held else "although nothing is held"
                raise Mismatch(f"{verb} waits", self.place, f"{operation} has finished on overlayfs, but not with chunkd, {held}")
            self.check_delay(operation)
            self.check_probe(operation)
            return True
        self.glance(operation)
        is_done = operation.future.done()
        if is_due != is_done and operation not in self.late:
            self.late.add(operation)
            self.tally[excuse if is_due else Difference.EARLIER_SUCCESS] += is_due or not operation.outcome().error
        return is_done

    def check_delay(self, operation):
        """A pull that waits for others may get on when a timer ends its wait. Only the wait for an index is meant to."""
        waiting = [other for other in self.open if other.step.verb == "pull" and not other.future.done()]
        if self.disk and waiting and operation.place == self.place and not self.facts.held & set(INDEX_REQUESTS):
            seconds, expected = time.monotonic() - operation.began, self.record.seconds[operation.place]
            if is_delayed(seconds, expected):
                raise Mismatch(f"{operation.step.verb} waits", self.place,
                               f"{operation} takes {seconds:.0f} s beside {len(waiting)} slow pulls, and {expected:.1f} s on overlayfs")
            self.tally["beside slow pulls"] += 1

    def check_probe(self, operation):
        if operation.step.verb == "probe" and operation.place == self.place:
            seconds, expected = time.monotonic() - operation.began, self.record.seconds[operation.place]
            if is_delayed(seconds, expected, PROBE_SECONDS):
                raise Mismatch("probe is late", self.place, f"{operation} takes {seconds:.0f} s, and {expected:.1f} s on overlayfs")
            self.tally["probe in time" + " on a slow link" * bool(self.facts.limit)] += 1

    def check_secrecy(self, operation):
        """overlayfs has refused this pull, so the history has no read of it. Its owner would try one."""
        if not (forbidden := self.facts.forbidden(operation.pod)):
            return
        if leaked := self.trespass(f"{operation.step.words[0]} refused", operation.outcome().value, forbidden):
            raise Mismatch("leak", self.place, f"{operation} fails on overlayfs, and with chunkd its pod reads {', '.join(leaked)}")
        self.tally["unreadable copy"] += 1

    def trespass(self, name, image, contents):
        """Those of the contents that a container of the image can read. Its name begins with that of its node."""
        containerd = self.containerds[name[0]]
        try:
            container = containerd.run_reference(image, host_files=[BUSYBOX])
        except rig.Failed:
            return []
        reads = {content: containerd.begin("Runtime", "ExecSync", container_id=container.name, cmd=(*HASH, f"/data/{content}"))
                 for content in sorted(contents)}
        wait(TRESPASS_SECONDS, lambda: all(read.done() for read in reads.values()))
        # A read that hangs would delay its removal, so that is left to the end.
        self.containers[name] = container
        return [content for content, read in reads.items() if read.done() and not read.exception() and not read.result().exit_code]

    def judge(self, operation):
        verb, pod, expected = operation.step.verb, operation.pod, self.record.outcomes.get(operation.place)
        if verb == "pull" and operation.outcome().error and self.repeats(operation):
            return
        if verb in STARTS and operation.outcome().error and not self.is_listed(operation.step.words[0]):
            self.pull_again(operation)
            return
        found = self.close(operation)
        if verb in READS and found.error:
            self.last_failed_read = time.monotonic()
        if expected is None or verb == "pull" and pod.has_raced:
            self.tally[RACE] += 1
        elif verb in READS and (wrong := set(found.value.splitlines()) - set(expected.value.splitlines())):
            raise Mismatch("wrong data", self.place, f"{operation} gives {sorted(wrong)}, and on overlayfs:\n{expected.value}")
        elif found.error and not expected.error:
            excuse = self.facts.pull_may_fail(pod) if verb == "pull" else operation.excuse
            self.allow(excuse, f"{verb} fails", f"{operation} succeeds on overlayfs, and with chunkd gives: {found.error}")
        elif expected.error and not found.error:
            self.check_secrecy(operation)
            # Such an image gives later pulls nothing.
            pod.has_image &= pod.copy is None
            self.allow(self.facts.pull_may_succeed(pod), "pull succeeds", f"{operation} fails only on overlayfs: {expected.error}")
        elif found.value != expected.value:
            raise Mismatch("wrong data", self.place, f"{operation} gives {found.value!r}, and on overlayfs {expected.value!r}")
        else:
            self.tally[verb] += 1

    def repeats(self, operation):
        """Begins a failed pull again, as the kubelet does, if a restart, a held layer or the machine's slowness can be the cause."""
        is_reconnecting = operation.began < self.thawed[operation.step.node] + RECONNECTION_SECONDS
        if (operation.has_lost_agent or is_reconnecting) and "chunkd was not running when this pull began" in operation.outcome().error:
            operation.excuse = Difference.INTERRUPTED_PULL
            time.sleep(is_reconnecting)
        was_held_long = operation.place < self.place and time.monotonic() - operation.began > REQUEST_SECONDS
        if operation.pod.has_raced or not (operation.excuse or was_held_long):
            return False
        if operation.step.node in self.stopped:
            # The kubelet would keep trying until the agent is back.
            return True
        self.tally[operation.excuse or RACE] += 1
        self.open[self.open.index(operation)] = again = Operation(
            operation.place, operation.step, operation.pod, self.begin_pull(operation.step))
        if self.follow(again):
            self.judge(again)
        return True

    def allow(self, difference, kind, detail):
        if not difference:
            raise Mismatch(kind, self.place, detail)
        self.tally[difference] += 1


class MirrorComparison(Comparison):
    """For a mirror-only node. Its layers are containerd's own, so no failure is excused by lazy loading."""

    least_percent, fixed_bytes = 2, 1 << 20

    def restart(self, name, daemon, is_killed):
        if daemon == "chunkd":
            super().restart(name, daemon, is_killed)

    def settle(self, step):
        super().settle(step)
        if step.verb in ("stop", "cancel"):
            self.collect_garbage()

    def allow(self, difference, kind, detail):
        super().allow(difference if kind == "pull succeeds" else None, kind, detail)
