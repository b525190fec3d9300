"""The nodes of both runs, by the letters that histories use for them."""

import contextlib
import pwd
import shutil

import rig
from rig.fleet import MirrorNode, Node

from .contention import SmallDisk, unshare_downloads
from .facts import BUDGET_KIBIBYTES
from .steps import FIRST_NODE, HOLDERS


class NodeDisk(SmallDisk):
    """All images of a history fit, until another program fills it."""

    SIZE = 512 << 20


def start_watchdog(node):
    """It looks after containerd's images, as on Kubernetes. It is not told of the mirror, which therefore stays in use."""
    options = f"--run-dir={node.sockets}", f"--agent-uid={pwd.getpwnam('chunkd').pw_uid}", f"--containerd={node.containerd.socket}"
    node.processes["watchdog"] = rig.Process(node.command("chunksnap", "watch", *options), node.directory / "watchdog.log")


class Machines(contextlib.ExitStack):
    """With --contention or --cluster, each has a disk of its own."""

    def __init__(self, fleet, directory, options):
        super().__init__()
        self.fleet, self.directory, self.is_contended = fleet, directory, options.contention
        self.disk_type = SmallDisk if options.contention else NodeDisk if options.cluster else None
        self.containerds, self.disks = {}, {}

    def disk(self, name):
        if not self.disk_type:
            raise rig.Failed("the step `flood` needs --cluster")
        if name not in self.disks:
            self.disks[name] = self.enter_context(self.disk_type(str(self.directory / name)))
        return self.disks[name]

    @property
    def contended_disk(self):
        return self.disk(FIRST_NODE) if self.is_contended else None

    def home(self, name):
        if self.disk_type:
            self.disk(name)
        return self.directory / name


class Plain(Machines):
    """containerd with overlayfs. These know nothing of each other, so they stay for later histories."""

    def join(self, name):
        if name not in self.containerds:
            containerd = self.fleet.without_chunkd(str(self.home(name) / "containerd"))
            if self.is_contended:
                unshare_downloads(containerd)
            self.containerds[name] = self.enter_context(containerd)
            containerd.pod()


class Cluster(Machines):
    """Nodes with chunkd, and their indexer."""

    def __init__(self, fleet, directory, options):
        super().__init__(fleet, directory, options)
        self.mirror_only, self.has_watchdogs, self.nodes = options.mirror_only, options.cluster, {}
        if options.cluster:
            fleet.cluster_settings["trustHolders"] = True

    def __enter__(self):
        self.callback(self.fleet.indexer.stop)
        self.fleet.indexer.start()
        return self

    def __exit__(self, *failure):
        self.clear()
        return super().__exit__(*failure)

    def join(self, name):
        if name in self.nodes:
            return
        self.fleet.directory = self.home(name) / "nodes"
        node = (MirrorNode if self.mirror_only else Node)(self.fleet, f"{name}-{next(self.fleet.numbers)}", rig.PROGRAMS)
        if name in HOLDERS:
            node.settings["cluster"]["retain"] = f"{BUDGET_KIBIBYTES}KiB"
            node.certify_as_holder()
        if self.is_contended:
            unshare_downloads(node.containerd)
        self.fleet.nodes.append(node)
        self.nodes[name], self.containerds[name] = node, node.containerd
        # An agent that restarts then finds the others.
        for each in self.nodes.values() if len(self.nodes) > 1 else ():
            each.configure()
        try:
            node.__enter__()
            self.fleet.await_members()
            node.containerd.pod()
            if self.has_watchdogs:
                start_watchdog(node)
        except rig.Failed:
            node.keep_logs()
            self.clear()
            raise

    def clear(self):
        self.containerds.clear()
        while self.nodes:
            with contextlib.suppress(rig.Failed):
                self.fleet.remove(self.nodes.popitem()[1])

    def keep_logs(self, directory):
        """Also prints the last warnings."""
        for name, node in self.nodes.items():
            (directory / name).mkdir(parents=True, exist_ok=True)
            for log in [*node.directory.glob("*.log"), node.containerd.directory / "containerd.log"]:
                shutil.copy(log, directory / name)
            for line in node.new_problems()[-10:]:
                print(f"{name}: {line}")
        shutil.copy(self.fleet.indexer.directory / "indexer.log", directory)
        if disk := self.contended_disk:
            print(f"{disk.free() >> 20} MiB are free; used by {disk.largest()}")
