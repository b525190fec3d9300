"""A client that uses containerd as the kubelet does, and a containerd on loopback. Needs the distribution's Python, for gRPC."""

import contextlib
import ctypes
import datetime
import functools
import itertools
import json
import os
import runpy
import socket
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import grpc  # type: ignore[import-untyped]

import rig
from rig.memory_registry import LOGIN, Image, Layer, MemoryRegistry, busybox

TIMEOUT = 120
SLEEP = ("/busybox", "sleep", "100000")
# The host's ID of root in a pod's user namespace.
MAPPED_ROOT = 200_000
LIBC = ctypes.CDLL(None, use_errno=True)
MS_RDONLY, MS_BIND = 1, 4096
CONFIG = """version = 2
root = "{directory}/root"
state = "{directory}/state"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
grpc.address = "{directory}/sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
stream_server_port = "0"
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{ bin_dir = "{directory}/cni", conf_dir = "{directory}/cni" }}
registry.config_path = "{directory}/hosts"
containerd.runtimes.runc = {{ runtime_type = "io.containerd.runc.v2", options.Root = "{directory}/runc" }}
"""
# A pod in a user namespace needs a network namespace too. This plugin leaves it empty.
CNI_PLUGIN = """#!/bin/sh
echo '{"cniVersion": "1.0.0", "interfaces": [{"name": "eth0"}], "ips": [{"interface": 0, "address": "127.0.0.2/8"}]}'
"""


@contextlib.contextmanager
def using_release(release: str) -> Iterator[None]:
    """Puts containerd 1.7, 2.1 or that in a directory on PATH, with a runc that supports user namespaces. CHUNKD_CONTAINERD wins."""
    programs = f"{rig.TOP}/cluster/kubernetes/programs"
    runc = Path(rig.BIN, "runtime/runc")
    runc.parent.mkdir(exist_ok=True)
    runc.unlink(missing_ok=True)
    runc.symlink_to(Path(rig.run(programs, "kubernetes").strip(), "runc"))
    path = os.environ["PATH"]
    os.environ["PATH"] = f"{rig.run(programs, 'containerd', rig.CONTAINERD or release).strip()}:{runc.parent}:{path}"
    try:
        yield
    finally:
        os.environ["PATH"] = path


def version() -> str:
    return str(rig.run("containerd", "--version").split()[2].lstrip("v"))


@functools.cache
def messages() -> dict[str, Any]:
    """The classes of the .proto files that the Swift code is made of too."""
    found: dict[str, Any] = {}
    own = "Sources/System/Containerd/Protos"
    for source in (f"{own}/containerd.proto", "Tests/Support/ContainerTestSupport/Protos/cri.proto", f"{own}/snapshots.proto"):
        path = Path(rig.TOP, source)
        rig.run("protoc", f"--proto_path={path.parent}", f"--python_out={rig.BIN}", path.name)
        found |= runpy.run_path(f"{rig.BIN}/{path.stem}_pb2.py", run_name=f"{path.stem}_pb2")
    return found


def namespaces(has_user_namespace: bool) -> Any:
    options = messages()["NamespaceOption"](network="POD" if has_user_namespace else "NODE", pid="CONTAINER")
    if has_user_namespace:
        # cri.proto lacks field 5, `userns_options`. Its fields 2 and 3 map users and groups, with the numbers 1 and 3 of
        # IDMapping: 65,536 IDs from MAPPED_ROOT.
        mapping = bytes.fromhex("08 c09a0c 18 808004")
        options.MergeFromString(b"\x2a\x14" + b"\x12\x08" + mapping + b"\x1a\x08" + mapping)
    return options


def host_file(path: str) -> bytes:
    """Part of a ContainerConfig: a read-only mount of this file at `/` and its name. cri.proto lacks field 7, `mounts`."""
    def field(number: int, value: bytes) -> bytes:
        if len(value) > 127:
            raise rig.Failed(f"{path} is too long for a mount")
        return bytes([number << 3 | 2, len(value)]) + value

    return field(7, field(1, f"/{os.path.basename(path)}".encode()) + field(2, path.encode()) + b"\x18\x01")


def mount(found: Any, target: Path, is_writable: bool = False) -> None:
    """Mounts a snapshot. Like containerd, it names lower directories relative to their common parent."""
    if "rbind" in found.options:
        status = LIBC.mount(found.source.encode(), bytes(target), None, MS_BIND, None)
    else:
        lowers = lower_directories(found)
        parent = os.path.commonpath([os.path.dirname(path) for path in lowers])
        options = [option for option in found.options if not option.startswith("lowerdir=") and option != "ro"]
        options.append("lowerdir=" + ":".join(os.path.relpath(path, parent) for path in lowers))
        with contextlib.chdir(parent):
            status = LIBC.mount(b"overlay", bytes(target), b"overlay", 0 if is_writable else MS_RDONLY, ",".join(options).encode())
    if status != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(found))


def lower_directories(found: Any) -> list[str]:
    """Of a snapshot's mount, nearest first."""
    lowers = [str(option).removeprefix("lowerdir=") for option in found.options if option.startswith("lowerdir=")]
    return lowers[0].split(":") if lowers else [found.source]


def layer_directories(found: Any) -> list[str]:
    """The lower directories without chunkd's empty file systems."""
    return [path for path in lower_directories(found) if not os.path.dirname(path).endswith("/gate/empty")]


@dataclass(frozen=True)
class Container:
    name: str
    # Its root file system as the host sees it, without the mounts in it.
    root: Path
    log: Path

    @property
    def pid(self) -> int:
        return int((self.root.parent / "init.pid").read_text())

    def await_ready(self) -> float:
        """The time at which it printed `ready`."""
        rig.until(TIMEOUT, "the container's first output", lambda: self.log.exists() and "\n" in self.log.read_text())
        timestamp, _, _, output = self.log.read_text().splitlines()[0].split(" ", 3)
        if output != "ready":
            raise rig.Failed(f"the container printed:\n{self.log.read_text()}")
        return datetime.datetime.fromisoformat(timestamp).timestamp()


class Client:
    """Of the containerd that listens on `socket`, and has its `state` and `logs` in the same directory."""

    numbers = itertools.count(1)

    def __init__(self, socket: Path, snapshotter: str) -> None:
        self.socket, self.directory, self.snapshotter = socket, socket.parent, snapshotter
        # For a containerd in another mount namespace: its root as this process sees it.
        self.root = ""
        self.pods: dict[bool, tuple[str, Any]] = {}

    def connect(self) -> Self:
        # By default, gRPC reuses its connection to an earlier containerd with the same socket path.
        options = [("grpc.use_local_subchannel_pool", 1), *((f"grpc.{name}_reconnect_backoff_ms", 100) for name in ("initial", "max"))]
        self.channel = grpc.insecure_channel(f"unix:{self.socket}", options)
        return self

    @staticmethod
    def retry(action: Any) -> Any:
        """Repeats a call that fails, as the kubelet does."""
        end = time.monotonic() + TIMEOUT
        while True:
            try:
                return action()
            except rig.Failed:
                if time.monotonic() > end:
                    raise
                time.sleep(0.1)

    def call(self, method: str, request: Any, timeout: float = TIMEOUT) -> bytes:
        try:
            return bytes(self.channel.unary_unary(method)(
                request.SerializeToString(), timeout=timeout, metadata=[("containerd-namespace", "k8s.io")]))
        except grpc.RpcError as error:
            raise rig.Failed(f"{method}: {error.details()}") from None

    def cri(self, service: str, method: str, **fields: object) -> Any:
        # Unpacking a real image can take minutes on a busy machine.
        response = self.call(f"/runtime.v1.{service}Service/{method}", messages()[method + "Request"](**fields), 5 * TIMEOUT)
        return messages()[method + "Response"].FromString(response)

    def begin(self, service: str, method: str, **fields: object) -> Any:
        """A CRI call without a time limit, as a gRPC future that can be cancelled."""
        send = self.channel.unary_unary(f"/runtime.v1.{service}Service/{method}",
                                        response_deserializer=messages()[method + "Response"].FromString)
        return send.future(messages()[method + "Request"](**fields).SerializeToString())

    def collect_garbage(self) -> None:
        """Returns after a whole collection."""
        lease = f"collection-{next(self.numbers)}"
        self.call("/containerd.services.leases.v1.Leases/Create", messages()["Name"](name=lease))
        self.call("/containerd.services.leases.v1.Leases/Delete", messages()["Deletion"](name=lease, sync=True), 5 * TIMEOUT)

    def snapshots(self, method: str, request: str, **fields: object) -> bytes:
        message = messages()[request](snapshotter=self.snapshotter, **fields)
        return self.call(f"/containerd.services.snapshots.v1.Snapshots/{method}", message)

    def pull(self, image: Image) -> None:
        login = {"auth": LOGIN} if image.repository.startswith("private/") else {}
        self.cri("Image", "PullImage", image={"image": image.reference}, **login)

    def remove(self, image: Image) -> None:
        self.cri("Image", "RemoveImage", image={"image": image.reference})

    def usage(self, image: Image) -> tuple[int, int]:
        """The bytes and inodes that the kubelet is told of."""
        found = [messages()["UsageResponse"].FromString(self.snapshots("Usage", "KeyRequest", key=chain)) for chain in image.chains]
        return sum(usage.size for usage in found), sum(usage.inodes for usage in found)

    @contextlib.contextmanager
    def snapshot(self, chain: str, key: str = "", method: str = "Prepare") -> Iterator[Any]:
        """The mount of a container's snapshot, without the cost of a container; or of a `View`."""
        key = key or f"snapshot-{next(self.numbers)}"
        response = self.snapshots(method, "PrepareRequest", key=key, parent=chain, labels={"containerd.io/gc.root": "test"})
        try:
            yield messages()["MountsResponse"].FromString(response).mounts[0]
        finally:
            self.retry(lambda: self.snapshots("Remove", "KeyRequest", key=key))

    @contextlib.contextmanager
    def mounted(self, found: Any, is_writable: bool = False) -> Iterator[Path]:
        target = self.directory / f"mnt-{next(self.numbers)}"
        target.mkdir()
        try:
            mount(found, target, is_writable)
            yield target
        finally:
            LIBC.umount(bytes(target))
            target.rmdir()

    @contextlib.contextmanager
    def files(self, chain: str) -> Iterator[Path]:
        with self.snapshot(chain) as found, self.mounted(found) as root:
            yield root

    def pod(self, has_user_namespace: bool = False) -> tuple[str, Any]:
        """The ID and configuration of the pod for containers of this kind."""
        if has_user_namespace not in self.pods:
            name = f"pod-{next(self.numbers)}"
            config = messages()["PodSandboxConfig"](
                metadata={"name": name, "uid": name, "namespace": "default"}, log_directory=f"{self.directory}/logs",
                linux={"security_context": {"namespace_options": namespaces(has_user_namespace)}})
            self.pods[has_user_namespace] = self.cri("Runtime", "RunPodSandbox", config=config).pod_sandbox_id, config
        return self.pods[has_user_namespace]

    def remove_pods(self) -> None:
        while self.pods:
            pod, _ = self.pods.popitem()[1]
            self.cri("Runtime", "RemovePodSandbox", pod_sandbox_id=pod)

    def run(self, image: Image, command: Sequence[str] = SLEEP, has_user_namespace: bool = False) -> Container:
        return self.run_reference(image.reference, command, has_user_namespace)

    def run_reference(self, reference: str, command: Sequence[str] = SLEEP, has_user_namespace: bool = False,
                      host_files: Sequence[str] = ()) -> Container:
        """`reference` may be an image's ID. `host_files` appear in the container's root directory."""
        (pod, pod_config), name = self.pod(has_user_namespace), f"c{next(self.numbers)}"
        config = messages()["ContainerConfig"](
            metadata={"name": name}, image={"image": reference}, command=command, log_path=name,
            linux={"security_context": {"namespace_options": namespaces(has_user_namespace)}})
        config.MergeFromString(b"".join(map(host_file, host_files)))
        created = self.cri("Runtime", "CreateContainer", pod_sandbox_id=pod, sandbox_config=pod_config, config=config).container_id
        self.cri("Runtime", "StartContainer", container_id=created)
        return Container(created, Path(f"{self.root}{self.directory}/state/io.containerd.runtime.v2.task/k8s.io", created, "rootfs"),
                         self.directory / "logs" / name)

    def end(self, container: Container) -> None:
        self.cri("Runtime", "RemoveContainer", container_id=container.name)

    @contextlib.contextmanager
    def container(self, image: Image, command: Sequence[str] = SLEEP, has_user_namespace: bool = False) -> Iterator[Container]:
        started = self.run(image, command, has_user_namespace)
        try:
            yield started
        finally:
            self.end(started)

    def execute(self, container: Container, *command: str) -> str:
        response = self.cri("Runtime", "ExecSync", container_id=container.name, cmd=command, timeout=TIMEOUT)
        if response.exit_code != 0:
            raise rig.Failed(f"{' '.join(command)}: status {response.exit_code}: {response.stderr.decode()}")
        return str(response.stdout.decode())


def of_node(directory: Path | str, snapshotter: str) -> Client:
    """Connects to the containerd that `cluster/containerd` runs for the node in this directory."""
    return Client(Path(directory, "containerd/containerd.sock"), snapshotter).connect()


class Containerd(Client):
    """With overlayfs, unless `derive` is called before `start`."""

    def __init__(self, directory: Path, registry: MemoryRegistry) -> None:
        super().__init__(directory / "sock", "overlayfs")
        self.config = directory / "config.toml"
        # For a containerd in another mount namespace: the command that enters it.
        self.prefix: list[str] = []
        self.pause = registry.push("unpacked/pause:1", [Layer.of_files({"busybox": busybox(), "pause": b""})], Entrypoint=SLEEP)
        for name in ("cni", "logs", f"hosts/{registry.host}"):
            (directory / name).mkdir(parents=True)
        url = f"http://{registry.host}"
        (directory / "hosts" / registry.host / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\n')
        (directory / "cni/net.conflist").write_text(json.dumps({"cniVersion": "1.0.0", "name": "net", "plugins": [{"type": "none"}]}))
        for name in ("none", "loopback"):
            (directory / "cni" / name).write_text(CNI_PLUGIN)
            (directory / "cni" / name).chmod(0o755)
        self.config.write_text(CONFIG.format(directory=directory, pause=self.pause.reference))
        self.config.write_text(rig.run("containerd", "--config", self.config, "config", "dump"))

    def derive(self, socket: Path, state: Path) -> None:
        """Makes chunkd the default snapshotter, as the chart does."""
        settings = self.directory / "settings"
        settings.write_text(f"SOCKET={socket}\nSTATE_DIR={state}\nHOSTS_DIR=\nCLASS=false\nDEFAULT=true\n")
        self.config.write_text(rig.run(f"{rig.PROGRAMS}/chunksnap", "installer", "config", "derive", self.config, settings))
        self.snapshotter = "chunkd"

    def is_listening(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.socket)) == 0

    def start(self) -> None:
        self.process = rig.Process([*self.prefix, "containerd", "--config", self.config], self.directory / "containerd.log")
        # After a refused connection, gRPC needs over five seconds to connect again.
        rig.until(TIMEOUT, "containerd listens", self.is_listening)
        self.connect()
        self.retry(lambda: self.cri("Runtime", "Status"))

    def stop(self) -> None:
        """Also removes the pods, whose shims would outlive it."""
        if self.process.child.poll() is None:
            try:
                self.remove_pods()
            finally:
                self.channel.close()
                self.process.stop()

    def remove_all(self) -> None:
        """Removes the pods, and all images but theirs."""
        self.remove_pods()
        for image in self.cri("Image", "ListImages").images:
            if self.pause.reference not in image.repo_tags:
                self.cri("Image", "RemoveImage", image={"image": image.id})

    def __enter__(self) -> "Containerd":
        self.start()
        self.pull(self.pause)
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
