"""Nodes of a cluster whose disk, power, programs and clock can be taken from them."""

import os
import re
import shutil
import struct

import rig
from rig import nodes
from disk import Disk
from reading import has_gap, unmounted

DISK_MEBIBYTES = 256
PROGRAMS = ("chunkgate", "chunkd", "chunkctl")


class Cluster(nodes.Cluster):
    """As cluster/up makes it; its processes then give way to those of `Machine`."""

    def __init__(self, count, seed, builds):
        super().__init__(count)
        self.machines = []
        try:
            self.library("".join(f"(stop n{n}/agent KILL; stop n{n}/gate) & " for n in self.nodes) + "wait")
            for number in self.nodes:
                self.machines.append(Machine(self, number, f"{seed}{number}", builds))
            for machine in self.machines:
                machine.settle()
        except BaseException:
            self.close()
            raise

    @staticmethod
    def script(name, *arguments):
        # The next `up` takes this cluster down when this process was killed.
        environment = {"CHUNKD_PROGRAMS": rig.PROGRAMS, "CHUNKD_CLUSTER_DIR": nodes.DIRECTORY,
                       "CHUNKD_CLUSTER_OWNER": str(os.getpid())}
        rig.run(f"{nodes.SCRIPTS}/{name}", *arguments, env=os.environ | environment, timeout=120)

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
        self.directory = f"{nodes.DIRECTORY}-builds"
        self.has_previous = bool(previous)
        shutil.rmtree(self.directory, ignore_errors=True)
        for name, source in (("this", rig.PROGRAMS), ("next", rig.PROGRAMS), ("previous", previous or rig.PROGRAMS)):
            os.makedirs(f"{self.directory}/{name}")
            for program in PROGRAMS:
                shutil.copy(f"{source}/{program}", f"{self.directory}/{name}")
        # The same programs in other files: their digests differ.
        for program in PROGRAMS:
            with open(f"{self.directory}/next/{program}", "ab") as file:
                file.write(b"\0")

    def install(self, name, program, directory):
        """Puts a program in place at once, as an installer does."""
        shutil.copy(f"{self.directory}/{name}/{program}", f"{directory}/{program}.new")
        os.rename(f"{directory}/{program}.new", f"{directory}/{program}")

    def close(self):
        shutil.rmtree(self.directory, ignore_errors=True)


class Machine(rig.Node):
    """A node in the namespace, with the certificate and the configuration that cluster/up made for it."""

    def __init__(self, cluster, number, seed, builds):  # cluster/up did the rest
        self.number, self.name, self.builds = number, f"node {number}", builds
        self.directory = cluster.directory(number)
        self.state, self.sockets, self.mounts, self.programs = (
            f"{self.directory}/{name}" for name in ("state", "run", "mnt", "programs"))
        self.config, self.clock = f"{self.directory}/config.yaml", f"{self.directory}/clock"
        # Whether chunkgate has ever spoken of these: its counts end with it.
        self.had_gap = self.had_own_events = False
        self.crashes = 0
        for path in (self.mounts, self.programs):
            os.makedirs(path, exist_ok=True)
        for program in PROGRAMS:
            builds.install("this", program, self.programs)
        self.step_clock(0)
        shutil.rmtree(self.sockets, ignore_errors=True)
        self.disk = Disk(self.directory, self.state, DISK_MEBIBYTES, seed)
        self.start_gate()
        self.begin_agent()

    def command(self, program, *arguments):
        clock = ["env", f"LD_PRELOAD={rig.BIN}/clock.so", f"CHAOS_CLOCK={self.clock}"] if program == "chunkd" else []
        return ["nsenter", f"--net=/run/netns/chunkd-n{self.number}", "--", *clock, *super().command(program, *arguments)]

    def start_gate(self):
        super().start_gate()
        self.note("gate", self.gate)

    def begin_agent(self):
        super().begin_agent()
        self.note("agent", self.agent)

    def note(self, name, process):
        """Writes a process id where cluster/down and the scenarios look for it."""
        with open(f"{self.directory}/{name}.pid", "w") as file:
            file.write(f"{process.pid}\n")

    def stat(self):
        seen = super().stat()
        self.had_gap |= has_gap(seen)
        self.had_own_events |= seen["integrity"]["selfEvents"] > 0
        return seen

    def settle(self):
        """Waits until readers are served. A chunkd that has ended by itself is started again, as a service manager does."""
        def serves():
            if self.gate.child.poll() is not None:
                raise rig.Failed(f"chunkgate of {self.name} has ended")
            status = self.agent.child.poll()
            if status is not None:
                self.crashes += status < 0
                self.begin_agent()
            return self.is_connected()
        rig.until(60, f"{self.name} serves readers", serves)

    # Faults

    def step_clock(self, seconds):
        """Has chunkd's wall clock so many seconds ahead."""
        with open(self.clock, "wb" if not os.path.exists(self.clock) else "r+b") as file:
            file.write(struct.pack("<q", seconds))

    def replace_agent(self, build):
        self.agent.stop(seconds=10)
        for program in ("chunkd", "chunkctl"):
            self.builds.install(build, program, self.programs)
        self.begin_agent()

    def lose_power(self):
        """All of its processes end at once, and of what the disk was not told to flush only a part is left."""
        self.disk.cut_power()
        for pid in [*self.gate_pids(), self.agent.pid]:
            try:
                os.kill(pid, 9)
            except ProcessLookupError:
                pass
        self.agent.kill()
        self.gate.kill()
        for point in rig.mounts_beneath(self.directory):
            if point not in (self.state, self.disk.file):
                rig.until(30, f"{point} is not in use", lambda point=point: unmounted(point))
        self.disk.stop()
        shutil.rmtree(self.sockets, ignore_errors=True)

    def power_on(self):
        self.disk.start()
        self.start_gate()
        self.begin_agent()
        self.settle()

    def count_crashes(self):
        """Ends of chunkd and of chunkgate's worker that were no fault of the nemesis."""
        with open(self.gate.log, encoding="utf-8", errors="replace") as file:
            ends = re.findall(r"keeper: .*signal (\d+)", file.read())
        return self.crashes + sum(1 for signal in ends if signal != "9")
