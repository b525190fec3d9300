"""Nodes of a testbed with containerd 2: with its defaults, at its fastest, and as the chart sets it up."""

import functools
import grp
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import rig
from bench import Bench, Image
from rig import docker, images
from rig.cri import Containerd
from rig.memory_registry import MemoryRegistry
from runtime import Runtime
from testbed import SCRIPTS, Testbed

DEFAULT = """version = 3
root = "{directory}/root"
state = "{directory}/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
grpc.address = "{directory}/containerd.sock"
[plugins."io.containerd.cri.v1.images"]
snapshotter = "{snapshotter}"
discard_unpacked_layers = {discards_layers}
pinned_images.sandbox = "{pause}"
registry.config_path = "{directory}/hosts"
[plugins."io.containerd.cri.v1.runtime"]
disable_apparmor = true
restrict_oom_score_adj = true
cni.conf_dir = "{directory}/cni"
containerd.runtimes.runc = {{ runtime_type = "io.containerd.runc.v2", options.Root = "{directory}/runc" }}
[plugins."io.containerd.transfer.v1.local"]
config_path = "{directory}/hosts"
"""
RANGE_BYTES = 32 << 20
# containerd 2.1 ignores `max_concurrent_unpacks`.
FASTEST = DEFAULT + f"concurrent_layer_fetch_buffer = {RANGE_BYTES}\n" + """max_concurrent_downloads = 10
max_concurrent_unpacks = 4
unpack_config = [{{ platform = "linux", snapshotter = "erofs", differ = "erofs" }}]
[plugins."io.containerd.service.v1.diff-service"]
default = ["erofs", "walking"]
[plugins."io.containerd.differ.v1.erofs"]
mkfs_options = ["--sort=none"]
"""
HOSTS_FOR_AGENT = Path(rig.WORK, "hosts-for-agent")
# What `containerd.defaultSnapshotter` implies in the chart.
WITHOUT_INDEXER = "\n".join(f"{name}: {json.dumps(value)}" for name, value in {
    "gate": {"agentAwayDeadline": "10m"}, "mirror": {"enabled": True, "registries": "*", "quota": "2GiB"},
    "hostsDir": str(HOSTS_FOR_AGENT), "credentials": {"fromPulls": "disk"}}.items())
CHART_SETTINGS = f"{WITHOUT_INDEXER}\nindexer: {json.dumps({'address': '10.77.0.2:4713'})}"


@functools.cache
def one_program(bench: Bench, repository: str, program: str) -> Image:
    builder = images.Builder(Path(rig.WORK, repository))
    (builder.destination / "blobs/sha256").mkdir(parents=True)
    builder.add_files(Path("/bin", program))
    builder.write([f"/{program}", "sleep", "100000"])
    bench.push(builder.destination, repository, "1")
    return bench.pushed[repository, "1"]


def pause(bench: Bench) -> Image:
    """mkfs.erofs refuses the pause image of `cluster/containerd`, whose archive has no end marker."""
    return one_program(bench, "pause", "busybox")


@functools.cache
def fastest_path() -> str:
    """The directory of a recent mkfs.erofs."""
    if not shutil.which("igzip") or os.environ.get("CONTAINERD_DISABLE_IGZIP"):
        raise rig.Failed("the baseline needs igzip: run make deps, and unset CONTAINERD_DISABLE_IGZIP")
    return str(rig.run(SCRIPTS / "kubernetes/programs", "erofs").strip())


class FastestContainerd(Containerd):
    """The baseline outside a testbed."""

    def __init__(self, directory: Path, registry: MemoryRegistry) -> None:
        super().__init__(directory, registry)
        self.snapshotter, self.prefix = "erofs", ["env", f"PATH={fastest_path()}:{os.environ['PATH']}"]
        config = FASTEST.format(directory=directory, snapshotter="erofs", discards_layers="false", pause=self.pause.reference)
        config = config.replace(f"{directory}/containerd.sock", str(self.socket))
        self.config.write_text(config.replace("cni.conf_dir", f'cni.bin_dirs = ["{directory}/cni"]\ncni.conf_dir'))


class CloudRuntime(Runtime):
    """The snapshotter selects the configuration: `overlayfs` the default, `erofs` the fastest, and `chunkd` the chart's."""

    def __init__(self, testbed: Testbed, node: int, snapshotter: str, discards_layers: bool = False) -> None:
        self.discards_layers = discards_layers
        super().__init__(testbed, node, snapshotter)

    def activate(self) -> None:
        """Whatever must precede the node's first pull, and is not timed."""

    def start_containerd(self) -> None:
        # `start` writes a configuration of its own, and `restart` keeps the one that it finds.
        self.testbed.run(SCRIPTS / "containerd", "start", self.node)
        directory = self.testbed.node_directory(self.node) / "containerd"
        is_fastest, config = self.snapshotter == "erofs", directory / "config.toml"
        config.write_text((FASTEST if is_fastest else DEFAULT).format(
            directory=directory, snapshotter="erofs" if is_fastest else "overlayfs", discards_layers=json.dumps(self.discards_layers),
            pause=pause(self.testbed.bench).reference(self.testbed.registry.host)))
        if self.snapshotter == "chunkd":
            self.install(directory)
        variables = {"PATH": f"{fastest_path()}:{os.environ['PATH']}"} if is_fastest else {"CONTAINERD_DISABLE_IGZIP": "1"}
        self.testbed.run(SCRIPTS / "containerd", "restart", self.node, **variables)

    def install(self, directory: Path) -> None:
        """Derives containerd's configuration and hosts files with the installer's own commands."""
        node, config, settings = directory.parent, directory / "config.toml", directory / "settings"
        settings.write_text(f"SOCKET={node}/run/snapshotter.sock\nSTATE_DIR={node}/state\nHOSTS_DIR=\nCLASS=false\nDEFAULT=true\n")
        config.write_text(rig.run("containerd", "--config", config, "config", "dump"))
        config.write_text(rig.run(f"{rig.PROGRAMS}/chunksnap", "installer", "config", "derive", config, settings))
        own = (directory / "hosts").rename(directory / "certs.d")
        self.testbed.run(SCRIPTS / "exec", self.node, "mirror", "derive", "--root", "/", "--from", own, "--for-containerd",
                         directory / "hosts", "--for-agent", HOSTS_FOR_AGENT, "--group", grp.getgrnam("chunkd").gr_gid)


class DockerRuntime(CloudRuntime):
    """Docker Engine on such a containerd. It makes its own requests to the registry, so it uses neither the mirror nor ranges."""

    def activate(self) -> None:
        """Ends the previous node's Docker, since a machine can run only one plugin."""
        clients, config = self.testbed.clients, self.testbed.node_directory(self.node) / "config.yaml"
        clients.close()
        launcher, plugins = ["nsenter", f"--net=/run/netns/chunkd-n{self.node}"], []
        if self.snapshotter == "chunkd":
            plugins = clients.enter_context(docker.plugin([*launcher, f"{rig.PROGRAMS}/chunkctl"], self.containerd, config))
        self.docker = clients.enter_context(docker.Docker(self.containerd, plugins, launcher, [self.testbed.registry.host]))

    def pull(self, image: Image) -> float:
        start = time.monotonic()
        self.docker("pull", "--quiet", image.reference(self.testbed.registry.host))
        return time.monotonic() - start

    def run(self, image: Image, command: list[str] | None = None) -> float:
        arguments = self.docker.command("run", "--network", "none", image.reference(self.testbed.registry.host), *command or [])
        start = time.monotonic()
        with subprocess.Popen(["timeout", "--kill-after", "10", "300", *arguments], stdout=subprocess.PIPE, text=True) as client:
            output, seconds = client.stdout and client.stdout.readline(), time.monotonic() - start
        if output != "ready\n":
            raise rig.Failed(f"{image.repository} printed: {output}")
        return seconds


def start_indexer(testbed: Testbed) -> int:
    """Returns its process ID. The gates trust it from then on, and no longer the pipeline's signer."""
    shutil.copyfile(testbed.node_directory(1) / "tls/ca.crt", testbed.directory / "pki/ca.crt")
    testbed.run(SCRIPTS / "indexer", "start")
    return int((testbed.directory / "indexer.pid").read_text())
