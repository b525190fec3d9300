"""Nodes of a cluster whose disk, power, programs and clock can be taken from them."""

import contextlib
import grp
import os
import pwd
import re
import shutil
import struct

import rig
from rig import nodes
from rig.hub_cluster import ENDPOINT, HOST, HUB_PORT, network_namespace
from rig.stand_ins.hub import Hub
from disk import Disk
from kinds import ROUTES
from observed import ObservedNode
from pool import Pool
from reading import Reading, unmounted
from runtime import Containerd
from stage import logs_kept

DISK_MEBIBYTES = 512
# Of each node's link. Otherwise a learned trace would complete an image before a reader or a fault got to it.
RATE = "100mbit"
PROGRAMS = ("chunkgate", "chunkd", "chunkctl", "chunksnap")
LOGS = [f"{nodes.DIRECTORY}/{pattern}" for pattern in ("n*/*.log", "n*/reading/report-*", "registry.log")]


@contextlib.contextmanager
def running_cluster(count, seed, previous=None, is_faulty=True):
    """A cluster, its images and the readers of each node. The caller is in the registry's network namespace meanwhile."""
    with contextlib.ExitStack() as ending:
        builds = ending.enter_context(contextlib.closing(Builds(previous)))
        cluster = ending.enter_context(contextlib.closing(Cluster(count, seed, builds, is_faulty)))
        ending.enter_context(network_namespace("chunkd-reg"))
        hub = ending.enter_context(contextlib.closing(Hub(HOST, HUB_PORT)))
        pool = Pool(cluster.machines[0], nodes.REGISTRY, f"{nodes.DIRECTORY}/registry", hub, f"{nodes.DIRECTORY}/pki", seed)
        cluster.scenario("rate", "all", RATE)
        readings = [Reading(node, pool, ROUTES, f"{seed} {node.name}") for node in cluster.machines]
        for reading in readings:
            ending.callback(reading.stop)
        with logs_kept(LOGS):
            yield cluster, pool, readings


class Cluster(nodes.Cluster):
    """As cluster/up makes it; its processes then give way to those of `Machine`."""

    def __init__(self, count, seed, builds, is_faulty):
        super().__init__(count, settings=f"snapshotter.enabled: true\nhub.endpoint: {ENDPOINT}")
        self.machines = []
        try:
            self.library("".join(f"(stop n{n}/agent KILL; stop n{n}/snapshotter KILL; stop n{n}/gate) & " for n in self.nodes) + "wait")
            with logs_kept(LOGS):
                for number in self.nodes:
                    self.machines.append(Machine(self, number, f"{seed}{number}", builds, is_faulty))
                for machine in self.machines:
                    machine.settle()
                    self.script("containerd", "start", machine.number, "chunkd")
        except BaseException:
            self.close()
            raise

    @staticmethod
    def script(name, *arguments, **environment):
        # The next `up` takes this cluster down when this process was killed.
        nodes.Cluster.script(name, *arguments, CHUNKD_CLUSTER_OWNER=str(os.getpid()), **environment)

    def scenario(self, name, *arguments):
        self.script(f"scenarios/{name}", *arguments)

    def registry_pid(self):
        with open(f"{nodes.DIRECTORY}/registry.pid") as file:
            return int(file.read())

    def close(self):
        for machine in self.machines:
            try:
                machine.lose_power()
            except rig.Failed as failure:
                rig.say(str(failure))
        self.script("down")


class Builds:
    """Programs of several releases, each in a directory of its own."""

    def __init__(self, previous):
        self.directory = f"{rig.WORK}/builds"
        for name, source in (("this", rig.PROGRAMS), ("next", rig.PROGRAMS), ("previous", previous)):
            os.makedirs(f"{self.directory}/{name}")
            for program in PROGRAMS:
                if source and (name == "this" or program != "chunksnap"):
                    shutil.copy(f"{source}/{program}", f"{self.directory}/{name}")
                else:
                    os.link(f"{self.directory}/this/{program}", f"{self.directory}/{name}/{program}")
        # The same programs in other files: their digests differ.
        for program in set(PROGRAMS) - {"chunksnap"}:
            with open(f"{self.directory}/next/{program}", "ab") as file:
                file.write(b"\0")

    def install(self, name, program, directory):
        """Puts a program in place at once, as an installer does."""
        os.link(f"{self.directory}/{name}/{program}", f"{directory}/{program}.new")
        os.rename(f"{directory}/{program}.new", f"{directory}/{program}")
        # rename(2) does nothing if both names are of one file.
        with contextlib.suppress(FileNotFoundError):
            os.unlink(f"{directory}/{program}.new")

    def close(self):
        shutil.rmtree(self.directory, ignore_errors=True)


class Machine(ObservedNode):
    """A node in the namespace, with the certificate and the configuration that cluster/up made for it."""

    def __init__(self, cluster, number, seed, builds, is_faulty):  # cluster/up did the rest
        """`is_faulty`: whether its disk and clock can fail, which takes processor time."""
        super().__init__()
        self.cluster, self.is_faulty = cluster, is_faulty
        self.number, self.name, self.builds = number, f"node {number}", builds
        self.directory = cluster.directory(number)
        self.state, self.sockets, self.mounts, self.programs = (
            f"{self.directory}/{name}" for name in ("state", "run", "mnt", "programs"))
        self.config, self.clock = f"{self.directory}/config.yaml", f"{self.directory}/clock"
        self.containerd = Containerd(self.directory)
        # The number of refused stops before a request that chunkgate has not answered yet.
        self.refusals_before = None
        # Every node is a seed, as with a DNS name. Otherwise the first has nobody to join after a restart.
        with open(self.config) as file:
            settings = re.sub("seeds: .*", f"seeds: {[f'{address}:4710' for address in cluster.address_of]}", file.read())
        with open(self.config, "w") as file:
            file.write(settings)
        for path in (self.mounts, self.programs):
            os.makedirs(path, exist_ok=True)
        for program in PROGRAMS:
            builds.install("this", program, self.programs)
        self.step_clock(0)
        shutil.rmtree(self.sockets, ignore_errors=True)
        self.disk = Disk(self.directory, self.state, DISK_MEBIBYTES, seed) if is_faulty else None
        self.gate_options = [*self.control("gate-options").split(), "--indexers", f"{nodes.DIRECTORY}/pki/ca.crt"]
        user = f"{pwd.getpwnam('chunksnap').pw_uid}:{grp.getgrnam('chunkd').gr_gid}"
        self.snapshotter_options = [*self.control("snapshot-options").split(), "--user", user]
        self.start_gate()
        self.begin_snapshotter()
        self.begin_agent()

    def command(self, program, *arguments):
        clock = ["env", f"LD_PRELOAD={rig.BIN}/clock.so", f"CHAOS_CLOCK={self.clock}"] if program == "chunkd" and self.is_faulty else []
        return ["nsenter", f"--net=/run/netns/chunkd-n{self.number}", "--", *clock, *super().command(program, *arguments)]

    def start_gate(self):
        self.gate = rig.Process(self.command("chunkgate", *self.gate_options), f"{self.directory}/gate.log")
        self.note("gate", self.gate)
        rig.until(20, "chunkgate starts", lambda: os.path.exists(f"{self.sockets}/gate.sock"))

    def begin_snapshotter(self):
        self.snapshotter = rig.Process(self.command("chunksnap", *self.snapshotter_options), f"{self.directory}/snapshotter.log")
        self.note("snapshotter", self.snapshotter)

    def begin_agent(self):
        super().begin_agent()
        self.note("agent", self.agent)

    def metrics(self):
        return rig.run("nsenter", f"--net=/run/netns/chunkd-n{self.number}", "curl", "-sS", "--noproxy", "*", "-m", 10,
                       f"http://10.77.0.{10 + self.number}:4711/metrics")

    def note(self, name, process):
        """Writes a process id where cluster/down and the scenarios look for it."""
        with open(f"{self.directory}/{name}.pid", "w") as file:
            file.write(f"{process.pid}\n")

    def settle(self):
        """Waits until readers are served. A chunkd or chunksnap that has ended by itself is started again, as a service manager does."""
        def serves():
            if self.gate.child.poll() is not None:
                raise rig.Failed(f"chunkgate of {self.name} has ended")
            for process, begin in ((self.agent, self.begin_agent), (self.snapshotter, self.begin_snapshotter)):
                status = process.child.poll()
                if status is not None:
                    self.crashes += status < 0
                    begin()
            return self.is_connected()
        # The line of a refusal can be dropped from the log.
        with contextlib.suppress(rig.Failed):
            rig.until(60, "chunkgate stops or refuses to", self.follow_stop)
        self.refusals_before = None
        rig.until(60, f"{self.name} serves readers", serves)

    # Faults

    def refused_stops(self):
        with open(self.gate.log, "rb") as file:
            return file.read().count(b"not stopping")

    def ask_gate_to_stop(self):
        self.refusals_before = self.refused_stops()
        self.gate.child.terminate()

    def follow_stop(self):
        """Starts a chunkgate again that has stopped on request. Returns whether the request has its answer."""
        if self.refusals_before is not None and self.gate.child.poll() is not None:
            self.refusals_before = None
            self.gate.forget()
            self.start_gate()
        return self.refusals_before is None or self.refused_stops() > self.refusals_before

    def step_clock(self, seconds):
        """Has chunkd's wall clock so many seconds ahead."""
        with open(self.clock, "wb" if not os.path.exists(self.clock) else "r+b") as file:
            file.write(struct.pack("<q", seconds))

    def replace_agent(self, build):
        self.agent.stop(seconds=10)
        for program in ("chunkd", "chunkctl"):
            self.builds.install(build, program, self.programs)
        self.begin_agent()

    def kill_containerd(self):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"{self.directory}/containerd.pid") as file:
            os.kill(int(file.read()), 9)

    def restart_containerd(self):
        self.cluster.script("containerd", "restart", self.number, "KILL")

    def lose_power(self):
        """All of its processes end at once, and of what the disk was not told to flush only a part is left."""
        if self.disk:
            self.disk.cut_power()
        self.kill_containerd()
        self.snapshotter.kill()
        for pid in [*self.gate_pids(), self.agent.pid]:
            try:
                os.kill(pid, 9)
            except ProcessLookupError:
                pass
        self.agent.kill()
        self.gate.kill()
        for point in rig.mounts_beneath(self.directory):
            if not self.disk or point not in (self.state, self.disk.file):
                rig.until(30, f"{point} is not in use", lambda point=point: unmounted(point))
        if self.disk:
            self.disk.stop()
        shutil.rmtree(self.sockets, ignore_errors=True)

    def power_on(self):
        self.disk.start()
        self.start_gate()
        self.begin_snapshotter()
        self.begin_agent()
        self.settle()
        self.restart_containerd()

    def count_crashes(self):
        """Ends of chunkd, chunksnap and chunkgate's worker that were no fault of the nemesis."""
        with open(self.gate.log, encoding="utf-8", errors="replace") as file:
            ends = re.findall(r"keeper: .*signal (\d+)", file.read())
        return self.crashes + sum(1 for signal in ends if signal != "9")
