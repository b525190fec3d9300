"""Mirror-only nodes with the platforms' own containerd files: they share layers, or name the step after which they do.

cluster/kubernetes/layouts.sh names the sources of these settings. k3s and RKE2 differ in their directories, which
the Kubernetes scenario mirror-platform tests."""

import json
import os
import re
import subprocess
import tomllib
from pathlib import Path

import harness
import pytest
import rig
from rig import cri
from rig.fleet import Fleet
from rig.memory_registry import Layer, MemoryRegistry

pytestmark = pytest.mark.long

CONFIG, HOSTS = "/etc/containerd/config.toml", "/etc/containerd/certs.d"
OUTCOME, STEP = "/run/chunkd-doctor/outcome", "/run/chunkd-containerd/missing-step"
OLD, NEW = 'plugins."io.containerd.grpc.v1.cri"', 'plugins."io.containerd.cri.v1.images"'
LIST = f'config_path = "{HOSTS}:/etc/docker/certs.d"\n'
DISCARDING = f"""version = 2
[{OLD}.containerd]
discard_unpacked_layers = true
runtimes.runc.runtime_type = "io.containerd.runc.v2"
[{OLD}.registry]
"""


def release():
    return tuple(map(int, cri.version().split(".")[:2]))


def inline(value):
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(key)} = {inline(inner)}" for key, inner in value.items()) + "}"
    return "[" + ", ".join(map(inline, value)) + "]" if isinstance(value, list) else json.dumps(value)


class Machine:
    """A mirror-only node with its own /etc and /run, on which the chart's containers use their real paths."""

    def __init__(self, fleet):
        self.registry, self.supplier = fleet.registries[0], fleet.add(mirror_only=True)
        self.node = node = fleet.add(mirror_only=True)
        self.pulls = 0
        node.containerd.stop()
        for top in ("etc", "opt"):
            upper, work = node.directory / f"{top}-upper", node.directory / f"{top}-work"
            self.run("mkdir", upper, work)
            self.run("mount", "-t", "overlay", "-o", f"lowerdir=/{top},upperdir={upper},workdir={work}", "overlay", f"/{top}")
        self.run("mount", "-t", "tmpfs", "tmpfs", "/run")
        self.run("mkdir", "-p", "/run/host/etc", "/run/later", os.path.dirname(OUTCOME), os.path.dirname(STEP))
        self.run("mount", "-o", "bind,ro", "/etc", "/run/host/etc")
        self.write("/run/labels/runtime", f"containerd://{cri.version()}")
        containerd = node.containerd
        containerd.config = CONFIG
        places = f"--root {containerd.directory}/root --state {containerd.directory}/state --address {containerd.socket}"
        containerd.prefix = [*node.prefix, "sh", "-c", f'exec "$@" {places}', "sh"]

    def run(self, *command):
        return rig.run(*self.node.prefix, *command)

    def path(self, path):
        return Path(self.node.containerd.root + path)

    def write(self, path, text):
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_text(text)

    def stop_pod(self):
        for name in ("relay", "later-hosts"):
            if process := self.node.processes.pop(name, None):
                process.stop()

    def start_pod(self, hosts=HOSTS, accepts_open_port=True):
        """Returns the state and the reason that `helm test` shows. The rig's port is one that any user may take."""
        node = self.node
        self.stop_pod()
        relay = ["relay", "--to", node.sockets / "mirror.sock", "--config", node.config, *["--accept-open-port"] * accepts_open_port]
        copier = ["copy-hosts", "--root", "/run/host", "/run/later"]
        for name, arguments, result in ("later-hosts", copier, STEP), ("relay", relay, OUTCOME):
            self.path(hosts).mkdir(parents=True, exist_ok=True)
            self.path(result).unlink(missing_ok=True)
            command = node.command("chunkctl", "mirror", *arguments, "--certs-dir", hosts)
            node.processes[name] = rig.Process(command, node.directory / f"{name}.log")
            rig.until(30, f"{name} reports", self.path(result).exists)
        return [*self.path(OUTCOME).read_text().splitlines(), ""][:2]

    def host_warns(self, hosts=HOSTS):
        """What `chunkctl mirror status` makes of the same files, through `containerd config dump`."""
        command = self.node.command("chunkctl", "mirror", "status", "--certs-dir", hosts, "--config", self.node.config)
        return "containerd does not read" in subprocess.run(command, capture_output=True, text=True, timeout=120, check=False).stderr

    def shares(self):
        """Starts containerd, and says whether it gets a layer from the other node."""
        self.pulls += 1
        image = self.registry.push(f"app-{self.pulls}:1", [Layer.of_files({"data": os.urandom(2 << 20)})])
        self.supplier.containerd.pull(image)
        self.registry.sent.clear()
        self.node.containerd.start()
        try:
            self.node.containerd.pull(image)
        finally:
            self.node.containerd.stop()
        # A node proves its access by reading a little of the layer.
        return self.registry.sent[image.layers[0].digest] < len(image.layers[0].blob) / 10

    def take_step(self, reason):
        """Does exactly what the reason says."""
        setting, table, path = re.fullmatch(r'.*: set config_path = "(.*)" in \[(.*)\] of (\S+), and restart containerd', reason).groups()
        tree = inner = tomllib.loads(self.path(path).read_text())
        for key in re.findall(r'"[^"]*"|\w+', table):
            inner = inner.setdefault(key.strip('"'), {})
        inner["config_path"] = setting
        self.write(path, "".join(f"{json.dumps(key)} = {inline(value)}\n" for key, value in tree.items()))

    def check(self, needs_step):
        state, reason = self.start_pod()
        assert state == ("incomplete" if needs_step else "done"), reason
        assert self.shares() != needs_step
        assert self.host_warns() == needs_step
        if needs_step:
            self.take_step(reason)
            self.check(needs_step=False)


@pytest.fixture(scope="module")
def shared(pytestconfig):
    with harness.container_disk(pytestconfig, 6) as disk, MemoryRegistry() as registry, Fleet(disk / "fleet", [registry]) as fleet:
        yield Machine(fleet)


@pytest.fixture
def machine(request, shared):
    shared.stop_pod()
    shared.run("rm", "-rf", "/etc/containerd", "/etc/docker")
    with harness.on_failure(request, shared.node.keep_logs):
        yield shared


def test_kubeadm(machine):
    machine.write(CONFIG, rig.run("containerd", "config", "default"))
    machine.check(needs_step=True)


def test_kind(machine):
    machine.write(CONFIG, DISCARDING)
    machine.check(needs_step=release() < (2, 2))


def test_open_port(machine):
    machine.write(CONFIG, f'{DISCARDING}config_path = "{HOSTS}"\n')
    state, reason = machine.start_pod(accepts_open_port=False)
    assert state == "incomplete"
    assert "mirror.acceptOpenPort=true" in reason
    assert not machine.shares()
    machine.check(needs_step=False)


@pytest.mark.parametrize("discards_layers", [True, False])
def test_eks(machine, discards_layers):
    text = DISCARDING if release() < (2, 0) else f"version = 3\n[{NEW}]\ndiscard_unpacked_layers = true\n[{NEW}.registry]\n"
    machine.write(CONFIG, text.replace("true", json.dumps(discards_layers)) + LIST)
    machine.check(needs_step=not discards_layers and release() >= (2, 1))


def test_aks(machine):
    machine.write(CONFIG, f'version = 2\n[{OLD if release() < (2, 0) else NEW}.registry]\nconfig_path = "{HOSTS}"\n')
    machine.check(needs_step=False)


def test_gke(machine):
    machine.write(CONFIG, DISCARDING + 'mirrors."docker.io".endpoint = ["https://cache.invalid"]\n')
    state, reason = machine.start_pod()
    assert (state, machine.shares(), machine.host_warns()) == ("incomplete", False, True)
    assert "GKE" in reason

    hosts = "/etc/containerd/hosts.d"
    machine.write(CONFIG, f'{DISCARDING}config_path = "{hosts}"\n')
    assert machine.start_pod()[1].endswith(f"set the chart's mirror.hostsDir to {hosts}")
    assert (machine.start_pod(hosts)[0], machine.shares(), machine.host_warns(hosts)) == ("done", True, False)


@pytest.mark.parametrize("imports", ["", "imports = []\n"])
def test_default_import(machine, imports):
    machine.write(CONFIG, f'{imports}{DISCARDING}config_path = "{HOSTS}"\n')
    machine.write("/etc/containerd/conf.d/runtime.toml", f'{DISCARDING}config_path = "/etc/containerd/other.d"\n')
    assert (machine.start_pod(HOSTS)[0] == "done") == machine.shares()


def test_import(machine):
    machine.write(CONFIG, f'imports = ["/etc/containerd/conf.d/*.toml"]\n{DISCARDING}config_path = "{HOSTS}"\n')
    machine.write("/etc/containerd/conf.d/runtime.toml", DISCARDING.removesuffix(f"[{OLD}.registry]\n"))
    machine.check(needs_step=release() < (2, 0))
