"""Docker Engine on a containerd of the rig, with the containerd image store and without a network."""

import contextlib
import functools
import io
import json
import os
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import rig
from rig import cri
from rig.container_host import Host
from rig.memory_registry import Layer, busybox


@functools.cache
def programs() -> Path:
    return Path(rig.run("env", f"CHUNKD_DOCKER={rig.DOCKER or ''}", f"{rig.TOP}/cluster/kubernetes/programs", "docker").strip())


def shell_layer() -> Layer:
    """BusyBox with its commands, and the users root and app."""
    def entry(name: str, kind: bytes = tarfile.REGTYPE, target: str = "") -> tarfile.TarInfo:
        found = tarfile.TarInfo(name)
        found.type, found.linkname, found.mode = kind, target, 0o1777 if name == "tmp" else 0o755
        return found

    return Layer.of_entries([
        *((entry(name, tarfile.DIRTYPE), b"") for name in ("bin", "etc", "opt", "tmp")), (entry("busybox"), busybox()),
        (entry("etc/passwd"), b"root:x:0:0::/:/bin/sh\napp:x:1000:1000::/:/bin/sh\n"), (entry("etc/group"), b"root:x:0:\napp:x:1000:\n"),
        *((entry(f"bin/{name}", tarfile.SYMTYPE, "/busybox"), b"") for name in rig.run("busybox", "--list").split())])


class Docker:
    def __init__(self, containerd: cri.Client, plugins: list[str], launcher: Sequence[str] = (), registries: Sequence[str] = (),
                 options: Sequence[str] = (), overrides: dict[str, object] | None = None) -> None:
        """`launcher` precedes dockerd's command line, and `options` end it. `registries` have no TLS, and are not on loopback."""
        self.directory = Path(tempfile.mkdtemp(prefix="docker-", dir=containerd.directory.parent))
        self.cgroup, self.sockets = f"chunkd-{self.directory.name}", Path(tempfile.mkdtemp(prefix="d", dir="/run"))
        settings = {"features": {"containerd-snapshotter": True, "lazy-pull": containerd.snapshotter == "chunkd"},
                    "storage-driver": containerd.snapshotter,
                    "authorization-plugins": plugins, "bridge": "none", "iptables": False, "ip6tables": False, "ip-forward": False,
                    "userland-proxy": False, "data-root": f"{self.directory}/data", "exec-root": str(self.sockets),
                    "pidfile": f"{self.sockets}/pid", "containerd": str(containerd.socket), "cgroup-parent": f"/{self.cgroup}",
                    "insecure-registries": ["127.0.0.0/8", *registries]}
        (self.directory / "daemon.json").write_text(json.dumps(settings | (overrides or {})))
        (self.directory / "config.json").write_text(json.dumps({"cliPluginsExtraDirs": [f"{programs()}/usr/libexec/docker/cli-plugins"]}))
        self.prefix = ["env", f"PATH={os.environ['PATH']}:{programs()}/usr/bin:{programs()}/usr/sbin", f"DOCKER_CONFIG={self.directory}"]
        self.host = f"unix://{self.sockets}/sock"
        self.process = rig.Process([*launcher, *self.prefix, "dockerd", "--config-file", self.directory / "daemon.json", "-H", self.host,
                                    *options], self.directory / "docker.log")

    def __enter__(self) -> "Docker":
        cri.Client.retry(lambda: self("version"))
        return self

    def __exit__(self, *_: object) -> None:
        self.process.stop(20)
        for point in [*rig.mounts_beneath(str(self.sockets)), *rig.mounts_beneath(str(self.directory))]:
            subprocess.run(["umount", "-l", point], check=False, timeout=cri.TIMEOUT)
        rig.run("rm", "-rf", "--one-file-system", self.sockets, self.directory)
        top = Path("/sys/fs/cgroup")
        for group in [*top.glob(self.cgroup), *top.glob(f"*/{self.cgroup}")]:
            subprocess.run(["find", group, "-depth", "-type", "d", "-delete"], check=False, capture_output=True, timeout=cri.TIMEOUT)

    def command(self, *arguments: object) -> list[str]:
        return [*self.prefix, "docker", "-H", self.host, *map(str, arguments)]

    def __call__(self, *arguments: object) -> str:
        return str(rig.run(*self.command(*arguments), timeout=600))

    def run(self, image: str, script: str) -> str:
        return self("run", "--rm", "--network", "none", image, "/bin/sh", "-ec", script)

    def build(self, name: str, dockerfile: str, *options: str) -> None:
        with tempfile.TemporaryDirectory(dir=self.directory) as context:
            Path(context, "Dockerfile").write_text(dockerfile)
            self("build", "--quiet", "--network", "none", "--provenance=false", "--tag", name, *options, context)

    def layers(self, name: str) -> list[list[tuple[object, ...]]]:
        """The entries of each layer as `docker save` has them, without their times."""
        def entries(blob: bytes) -> list[tuple[object, ...]]:
            with tarfile.open(fileobj=io.BytesIO(blob)) as layer:
                return sorted((entry.name, entry.type, entry.mode, entry.uid, entry.gid, entry.linkname, content(layer, entry))
                              for entry in layer)

        def content(archive: tarfile.TarFile, entry: str | tarfile.TarInfo) -> bytes:
            file = archive.extractfile(entry) if isinstance(entry, str) or entry.isreg() else None
            return file.read() if file else b""

        self("save", "-o", self.directory / "saved.tar", name)
        with tarfile.open(self.directory / "saved.tar") as saved:
            return [entries(content(saved, path)) for path in json.loads(content(saved, "manifest.json"))[0]["Layers"]]


@contextlib.contextmanager
def plugin(chunkctl: Sequence[str], containerd: cri.Client, config: Path) -> Iterator[list[str]]:
    """Runs the plugin that `chunkctl docker setup` installs, and yields its name for `Docker`. A machine can have only one."""
    command = [*chunkctl, "docker", "plugin", "-n", "moby", "--address", containerd.socket, "--config", config]
    process = rig.Process(["env", f"HOME={rig.WORK}", *command], config.parent / "plugin.log")
    try:
        yield ["chunkd"]
    finally:
        process.stop()


@contextlib.contextmanager
def on_chunkd(host: Host) -> Iterator[Docker]:
    with plugin(host.command("chunkctl"), host.containerd, host.config) as plugins, Docker(host.containerd, plugins) as docker:
        yield docker
