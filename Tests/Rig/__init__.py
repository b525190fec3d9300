"""The rig of the tests and benchmarks (README.md). Here: a registry and one node, on 127.0.0.1, all ended by pid."""

import contextlib
import datetime
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import time

TOP = os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__))))
# Short enough for socket paths, and accessible to the daemons' users.
CLUSTER = os.environ.get("CHUNKD_CLUSTER_DIR") or f"/var/tmp/chunkd-{os.getpid()}"
WORK = CLUSTER + "-work"
BIN = os.path.join(WORK, "bin")
PROGRAMS = os.path.abspath(os.environ.get("CHUNKD_PROGRAMS") or os.path.join(TOP, ".build", "release"))
SEED = int(os.environ.get("CHUNKD_TEST_SEED") or random.SystemRandom().randrange(1 << 32))
# The opt-out for tests that count bytes.
with open(f"{TOP}/cluster/on-demand.yaml") as file:
    ON_DEMAND = file.read()

CONTAINERD, DOCKER = os.environ.get("CHUNKD_CONTAINERD"), os.environ.get("CHUNKD_DOCKER")
if CONTAINERD:
    os.environ["PATH"] = subprocess.check_output(["bash", "-ec", '. "$0"; printf %s "$PATH"', f"{TOP}/cluster/lib.sh"], text=True)

# The programs read CHUNKD_ variables as settings; a bench has settings of its own.
# The engine of chunkgate is a parameter of the whole run.
for variable in [name for name in os.environ if name.startswith("CHUNKD_") and name != "CHUNKD_ENGINE"]:
    del os.environ[variable]
# chunkgate chooses its engine as it does under systemd.
os.environ["CHUNKGATE_DESCRIPTOR_STORE"] = "1"


class Failed(Exception):
    """Something a figure needs did not work."""


def say(text):
    print(text, file=sys.stderr, flush=True)


def skip(reason):
    """Ends a suite that cannot run here, with the status that the test queue reports as skipped."""
    print(f"SKIPPED: {reason}", flush=True)
    sys.exit(77)


def run(*command, **options):
    """Runs a program to its end; its standard output. Raises with its standard error, or when it does not end."""
    try:
        done = subprocess.run([str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                              timeout=options.pop("timeout", 600), **options)
    except subprocess.TimeoutExpired as failure:
        raise Failed(str(failure)) from None
    if done.returncode != 0:
        raise Failed(f"{' '.join(map(str, command))}: status {done.returncode}: {done.stderr.decode()[-2000:]}")
    return done.stdout.decode()


# After a check, `until` rests for this multiple of its duration. Benchmarks time their waits, so they leave it at 0.
REST = 0


def until(seconds, what, condition):
    """Waits for a condition, with a bound."""
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        if condition():
            return
        time.sleep(min(max(0.02, REST * (time.monotonic() - began)), 0.2))
    raise Failed(f"{what}: not within {seconds} seconds")


@contextlib.contextmanager
def workspace():
    """Creates WORK. At the end, stops every `Process`, and unmounts and removes what is there."""
    os.makedirs(BIN)
    os.chmod(WORK, 0o755)
    try:
        yield WORK
    finally:
        Process.stop_all()
        for point in mounts_beneath(WORK):
            subprocess.run(["umount", "-l", point], check=False)
        shutil.rmtree(WORK, ignore_errors=True)


# Below the kernel's ephemeral ports, which another socket may get before their server starts, or while it is down.
PORTS = iter(random.sample(range(20000, 30000), 10000))


def free_port():
    for port in PORTS:
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port
    raise Failed("no port is free")


def accepts(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def mounts_beneath(path, process="self"):
    with open(f"/proc/{process}/mountinfo") as lines:
        points = [line.split()[4] for line in lines]
    return sorted((p for p in points if p == path or p.startswith(path + "/")), reverse=True)


def settle():
    """Writes back what is dirty and drops clean caches, so that no measurement pays for the one before."""
    os.sync()
    with open("/proc/sys/vm/drop_caches", "w") as file:
        file.write("3")


def machine():
    """The machine that figures were measured on, in one line."""
    with open("/proc/cpuinfo") as lines:
        model = next((line.split(":")[1].strip() for line in lines if line.startswith("model name")), "unknown")
    with open("/proc/meminfo") as lines:
        gibibytes = round(int(lines.readline().split()[1]) / 1048576)
    state = run("findmnt", "-n", "-o", "FSTYPE", "--target", os.path.dirname(WORK)).strip()
    swift = run("swift", "--version").splitlines()[0]
    return f"{os.cpu_count()} × {model}, {gibibytes} GiB, Linux {os.uname().release}, {state}, {swift}"


def verdict(row):
    return "holds" if row["holds"] else "short"


def keep(rows, results):
    """Writes the results as JSON, with the date and the machine."""
    today = datetime.date.today().isoformat()
    result = {"date": today, "machine": machine(), "figures": rows}
    with open(results, "w") as file:
        json.dump(result, file, indent=1, ensure_ascii=False)
        file.write("\n")


class Process:
    """A child that is ended by its pid."""

    everyone = []

    def __init__(self, command, log):
        self.log = log
        with open(log, "ab") as out:
            self.child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out,
                                          start_new_session=True)
        Process.everyone.append(self)

    @property
    def pid(self):
        return self.child.pid

    def children(self):
        try:
            with open(f"/proc/{self.pid}/task/{self.pid}/children") as file:
                return [int(word) for word in file.read().split()]
        except OSError:
            return []

    def stop(self, seconds=5):
        if self.child.poll() is None:
            children = self.children()
            self.child.terminate()
            try:
                self.child.wait(seconds)
            except subprocess.TimeoutExpired:
                for pid in [self.pid] + children:
                    try:
                        os.kill(pid, signal.SIGKILL)
                    except ProcessLookupError:
                        pass
                self.child.wait()
        self.forget()

    def kill(self):
        """Ends it at once, and not its children."""
        self.child.kill()
        self.child.wait()
        self.forget()

    def forget(self):
        if self in Process.everyone:
            Process.everyone.remove(self)

    @classmethod
    def resume_all(cls):
        for process in list(cls.everyone):
            if process.child.poll() is None:
                os.kill(process.pid, signal.SIGCONT)

    @classmethod
    def stop_all(cls):
        for process in reversed(list(cls.everyone)):
            process.stop(seconds=1)


def memory(pid):
    """VmRSS of a process and its parts, VmHWM: kilobytes by name (proc(5))."""
    wanted = ("VmRSS", "VmHWM", "RssAnon", "RssShmem", "RssFile")
    with open(f"/proc/{pid}/status") as lines:
        pairs = (line.split(":") for line in lines)
        return {name: int(value.split()[0]) for name, value in pairs if name in wanted}


def proportional(pids):
    """Kilobytes several processes hold together, what they share counted once (Pss; proc(5), smaps_rollup)."""
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/smaps_rollup") as lines:
            total += sum(int(line.split()[1]) for line in lines if line.startswith("Pss:"))
    return total


class Registry:
    """docker-registry on loopback, by default with plain HTTP."""

    def __init__(self, port=None, directory=None, http=None, **settings):
        """`http` and `settings` are docker-registry's own, for TLS or a password."""
        self.directory = str(directory or os.path.join(WORK, "registry"))
        os.makedirs(self.directory, exist_ok=True)
        self.port = port or free_port()
        self.host = f"127.0.0.1:{self.port}"
        self.config = self.directory + ".json"
        with open(self.config, "w") as file:
            json.dump({"version": "0.1", "log": {"level": "error", "accesslog": {"disabled": True}},
                       "storage": {"filesystem": {"rootdirectory": self.directory}},
                       "http": {"addr": self.host, "secret": "bench", **(http or {})}, **settings}, file)
        self.start()

    def start(self):
        self.process = Process(["docker-registry", "serve", self.config], self.directory + ".log")
        until(60, "docker-registry listens", lambda: accepts(self.port))

    def manifest(self, name):
        return json.loads(run("curl", "-sf", "-H", "Accept: application/vnd.oci.image.manifest.v1+json",
                              f"http://{self.host}/v2/{name}/manifests/1"))

    def layer(self, name, kind):
        """Descriptor of the first layer whose media type holds `kind`."""
        return next(layer for layer in self.manifest(name)["layers"] if kind in layer["mediaType"])

    def url(self, name, descriptor):
        return f"http://127.0.0.1:{self.port}/v2/{name}/blobs/{descriptor['digest']}"

    def data_file(self, descriptor):
        digest = descriptor["digest"].split(":")[1]
        return f"{self.directory}/docker/registry/v2/blobs/sha256/{digest[:2]}/{digest}/data"

    def warm(self, descriptor):
        """Has the blob in the page cache: the registry's disk is no part of a figure."""
        run("dd", f"if={self.data_file(descriptor)}", "of=/dev/null", "bs=1M", "status=none")

    def chunks(self, name):
        """The blob's chunks as (start, end) in the raw blob, from its .caibx (docs/internals/formats/image.md)."""
        raw = subprocess.run(["curl", "-sf", self.url(name, self.layer(name, ".caibx"))], check=True,
                             stdout=subprocess.PIPE).stdout
        ends = [int.from_bytes(raw[at:at + 8], "little") for at in range(64, len(raw) - 40, 40)]
        return list(zip([0] + ends[:-1], ends))


class Node:
    """chunkgate and chunkd with an empty cache, and chunkctl against them."""

    count = 0
    programs = PROGRAMS

    def __init__(self, hosts, settings=(), disk=None, access=""):
        """`disk`: bytes of a file system of its own for the cache; the machine's own without. `access`: more settings for each host."""
        Node.count += 1
        self.directory = os.path.join(WORK, f"node-{Node.count}")
        shutil.rmtree(self.directory, ignore_errors=True)
        self.state, self.sockets = self.directory + "/state", self.directory + "/run"
        self.mounts = self.directory + "/mnt"
        for path in (self.state, self.mounts):
            os.makedirs(path)
        if disk:
            with open(self.directory + "/disk", "wb") as file:
                file.truncate(disk)
            run("mkfs.ext4", "-q", "-F", self.directory + "/disk")
            run("mount", "-o", "loop", self.directory + "/disk", self.state)
        self.config = self.directory + "/config.yaml"
        lines = [f"stateDir: {self.state}", f"runDir: {self.sockets}",
                 f"metrics: {{address: \"127.0.0.1:{free_port()}\"}}", *settings, "registries:"]
        for host in hosts:
            lines.append(f"  \"{host}\": {{plainHTTP: true{access and ', ' + access}}}")
        with open(self.config, "w") as file:
            file.write("\n".join(lines) + "\n")
        self.start_gate()
        self.start_agent()

    def command(self, program, *arguments):
        """How one of its programs is run."""
        return [f"{self.programs}/{program}", *map(str, arguments)]

    def start_gate(self):
        options = self.control("gate-options").split()
        self.gate = Process(self.command("chunkgate", *options), self.directory + "/gate.log")
        until(60, "chunkgate starts", lambda: os.path.exists(self.sockets + "/gate.sock"))

    def begin_agent(self):
        self.agent = Process(self.command("chunkd", "--config", self.config), self.directory + "/agent.log")

    def start_agent(self):
        self.begin_agent()
        until(60, "chunkd reaches chunkgate", self.is_connected)

    def is_connected(self):
        try:
            return self.stat()["gateConnected"]
        except Failed:
            return False

    def control(self, *arguments, **options):
        return run(*self.command("chunkctl", *arguments, "--config", self.config), **options)

    def stat(self):
        """The answer of `chunkctl stat`, whose status is 1 when readers may have seen zeros."""
        done = subprocess.run(self.command("chunkctl", "stat", "-o", "json", "--config", self.config), check=False,
                              stdout=subprocess.PIPE, stderr=subprocess.PIPE, timeout=60)
        try:
            return json.loads(done.stdout)
        except ValueError:
            raise Failed(f"chunkctl stat: status {done.returncode}: {done.stderr.decode()[-2000:]}") from None

    def fetched_chunks(self):
        return sum(source["chunks"] for source in self.stat()["sources"])

    def mount(self, reference):
        target = f"{self.mounts}/{len(os.listdir(self.mounts))}"
        os.mkdir(target)
        self.control("mount", reference, target)
        return target

    def gate_pids(self):
        """The keeper and its child."""
        return [self.gate.pid] + self.gate.children()

    def close(self):
        """Unmounts, stops and removes everything."""
        for point in mounts_beneath(self.mounts):
            subprocess.run(["umount", "-l", point], check=False)
        self.agent.stop()
        self.gate.stop()
        for point in mounts_beneath(self.directory):
            subprocess.run(["umount", "-l", point], check=False)
        shutil.rmtree(self.directory, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()
