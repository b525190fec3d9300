"""Each test continues on the node as the last has left it, so they run together, and only until one fails."""

import contextlib
import gzip
import hashlib
import io
import json
import os
import pwd
import random
import shutil
import signal
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import harness
import pytest
import rig
from rig import cri
from rig.hub_cluster import TIMEOUT, Cluster, network_namespace
from tenants import images

from .fakes import PASSWORD, PRIVATE, USER, Private, Squatter

SETTINGS = 'snapshotter.enabled: true\nmirror.registries: "*"\ncredentials.fromPulls: disk'
PORT = 4712
# Below the 120 s for which chunksnap waits for an agent that runs, and the 30 s that containerd 2 waits for each response.
PULL_SECONDS = 29
ABSENT_SECONDS = 12
AGENT = pwd.getpwnam("chunkd") if os.geteuid() == 0 else None
TRANSFER = """    enable_remote_snapshot_annotations = "true"
[[plugins."io.containerd.transfer.v1.local".unpack_config]]
  platform = "linux"
  snapshotter = "chunkd"
  differ = "walking"
"""


def busybox_layer():
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w", dereference=True) as tar:
        tar.add(shutil.which("busybox"), "busybox")
    return images.Layer(gzip.compress(archive.getvalue(), 1), images.digest(archive.getvalue()))


class Image:
    """Has the file `data` above `base`, by default a layer with busybox that the images share."""

    def __init__(self, node, name, is_indexed=True, base=None, size=4 << 20):
        data = node.publisher.random.randbytes(size)
        pushed = node.publisher.push(name, [base or node.base, images.tar_layer({"data": data})])
        if is_indexed:
            node.publisher.index(pushed)
        self.name = f"{PRIVATE}/{pushed.repository}:1"
        self.manifest, self.config = images.digest(pushed.manifest), json.loads(pushed.manifest)["config"]["digest"]
        self.layer, self.checksum = images.digest(pushed.layers[1].data), hashlib.sha256(data).hexdigest()


class Node(contextlib.ExitStack):
    def __init__(self, cluster, uses_transfer):
        super().__init__()
        self.cluster, self.agent = cluster, cluster.nodes[0]
        self.directory = self.agent.directory
        self.publisher, self.base = images.Publisher(cluster, random.Random(rig.SEED)), busybox_layer()
        self.pool = self.enter_context(ThreadPoolExecutor())
        self.registry = self.enter_context(Private())
        cluster.script("containerd", "start", 1, "chunkd")
        self.runtime = cri.of_node(self.directory, "chunkd")
        self.runtime.pod()
        self.hosts, self.watchdog = self.directory / "containerd/hosts", None
        self.callback(self.stop_watchdog)
        if uses_transfer:
            config = self.directory / "containerd/config.toml"
            config.write_text(config.read_text().replace("annotations = false", "annotations = true") + TRANSFER)
            self.restart_containerd("TERM")
        own = self.hosts.rename(self.directory / "own-hosts") / PRIVATE
        own.mkdir()
        # Without the mirror, this file has no host table.
        (own / "hosts.toml").write_text(f'server = "http://{PRIVATE}"\n')
        self.derive()

    def derive(self):
        self.agent.control("mirror", "derive", "--from", self.directory / "own-hosts", "--for-containerd", self.hosts,
                           "--for-agent", self.directory / "agent-hosts", "--group", AGENT.pw_gid)

    def start_watchdog(self):
        """With the capabilities of its unit."""
        self.watchdog = rig.Process([
            "nsenter", "--net=/run/netns/chunkd-n1", "setpriv", "--bounding-set=-all,+sys_ptrace,+dac_override,+chown",
            f"{rig.PROGRAMS}/chunksnap", "watch", f"--run-dir={self.directory}/run", f"--agent-uid={AGENT.pw_uid}",
            f"--containerd={self.directory}/containerd/containerd.sock", f"--mirror=127.0.0.1:{PORT}", f"--hosts-dir={self.hosts}",
            f"--absent-seconds={ABSENT_SECONDS}"], self.directory / "watchdog.log")

    def stop_watchdog(self):
        if self.watchdog:
            self.watchdog.stop()

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    def pid(self, name):
        return int((self.directory / f"{name}.pid").read_text())

    def await_mirror(self, is_used):
        file = self.hosts / PRIVATE / "hosts.toml"
        try:
            rig.until(TIMEOUT, f"mirror in use: {is_used}", lambda: ("\n[host." in file.read_text()) == is_used)
        except rig.Failed as error:
            error.add_note(f"{file.read_text()}\n{self.log('watchdog')[-4000:]}")
            raise

    def stop_agent(self):
        os.kill(self.pid("agent"), signal.SIGKILL)

    def start_agent(self):
        """Starts or restarts it. It leaves the private registry's images in `chunkd/` to containerd."""
        script = f'. "$0"; PROGRAMS={rig.PROGRAMS} REGISTRY={PRIVATE}; stop n1/agent; start_agent 1'
        rig.run("bash", "-euc", script, f"{rig.TOP}/cluster/lib.sh")
        # The control socket opens before the mirror's port.
        with network_namespace("chunkd-n1"):
            rig.until(TIMEOUT, "the mirror's port is open", lambda: rig.accepts(PORT))

    def restart_containerd(self, signal_name):
        self.cluster.script("containerd", "restart", 1, signal_name)
        grpc.channel_ready_future(self.runtime.channel).result(TIMEOUT)

        def is_ready():
            with contextlib.suppress(rig.Failed):
                return self.runtime.cri("Image", "ListImages")

        rig.until(TIMEOUT, "containerd lists its images", is_ready)

    def begin_pull(self, image, password=PASSWORD):
        auth = {"username": USER, "password": password} if password else None
        return self.pool.submit(self.runtime.cri, "Image", "PullImage", image={"image": image.name}, auth=auth)

    def pull(self, image):
        self.begin_pull(image).result(PULL_SECONDS)

    def has(self, image):
        return any(image.name in entry.repo_tags for entry in self.runtime.cri("Image", "ListImages").images)

    def mounted(self, image):
        return next((entry for entry in self.agent.images() if entry["manifestDigest"] == image.manifest and entry["mounted"]), None)

    def complete(self, image):
        self.agent.control("prefetch", image.manifest)
        rig.until(TIMEOUT, "the image completes", lambda: all(blob["graduated"] for blob in self.mounted(image)["blobs"]))

    def start(self, image):
        return self.runtime.run_reference(image.name)

    def execute(self, container, *command):
        return self.runtime.execute(container, "/busybox", *command)

    def check_data(self, image):
        container = self.start(image)
        assert self.execute(container, "sha256sum", "/data").split()[0] == image.checksum
        self.runtime.end(container)


@pytest.fixture(scope="module")
def shared_node(pytestconfig):
    """From 2.1 on, containerd pulls with the transfer service."""
    release = rig.CONTAINERD or pytestconfig.option.containerd
    try:
        directory = rig.run(f"{rig.TOP}/cluster/kubernetes/programs", "containerd", release).strip()
    except rig.Failed as error:
        pytest.skip(str(error))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", directory, prepend=":")
        version = tuple(map(int, cri.version().split(".")[:2]))
        with Cluster(1, SETTINGS) as cluster, Node(cluster, version >= (2, 1)) as found:
            yield found


@pytest.fixture
def node(request, shared_node):
    def give_up():
        for log in sorted(shared_node.directory.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n")
        # This ends the pulls that still wait.
        shared_node.runtime.channel.close()
        request.session.shouldfail = "the remaining tests need the node"

    with harness.on_failure(request, give_up):
        yield shared_node


def test_foreign_listener(node):
    """This comes first: once the agent has had the port, chunkgate reserves it."""
    waiting, later = Image(node, "waiting", is_indexed=False), Image(node, "later", is_indexed=False)
    with network_namespace("chunkd-n1"), Squatter(PORT) as squatter:
        node.agent.configure("mirror.enabled: true")
        node.start_agent()
        pull = node.begin_pull(waiting)
        rig.until(TIMEOUT, "containerd waits for the port", lambda: squatter.requests)
        node.start_watchdog()
        pull.result(PULL_SECONDS)
        squatter.is_silent, squatter.requests = False, []
        node.derive()
        node.pull(later)
        assert not squatter.requests, squatter.requests
        report = node.agent.attempt("doctor").stdout.decode()
        assert f"(pid {os.getpid()}, user 0) listens on 127.0.0.1:{PORT}" in report, report
    node.start_agent()
    node.await_mirror(True)
    with network_namespace("chunkd-n1"):
        assert "mirror port" not in node.agent.attempt("doctor").stdout.decode()
    # The other checks need the shared layer to be mounted, not unpacked.
    for image in (waiting, later):
        node.runtime.cri("Image", "RemoveImage", image={"image": image.name})
    rig.until(TIMEOUT, "the layers are removed", lambda: node.base.diff_id not in rig.run(
        "ctr", "-a", node.directory / "containerd/containerd.sock", "-n", "k8s.io", "snapshots", "--snapshotter", "chunkd", "ls"))


def test_frozen_agent(node):
    """One pull is in the middle of a layer, one waits for the agent's own download, and one begins after the freeze."""
    first, streaming = Image(node, "first"), Image(node, "chunkd/unpacked", is_indexed=False, size=8 << 20)
    downloading, new = Image(node, "downloading", is_indexed=False), Image(node, "new")
    node.pull(first)
    node.complete(first)
    # The mirror passes on whole pieces of 4 MiB.
    with node.registry.holding(streaming.layer, after=6 << 20), node.registry.holding(downloading.layer):
        pulls = [node.begin_pull(streaming)]
        ingests = node.directory / "containerd/root/io.containerd.content.v1.content/ingest"
        rig.until(TIMEOUT, "containerd has a piece", lambda: any(file.stat().st_size > 1 << 20 for file in ingests.glob("*/data")))
        pulls.append(node.begin_pull(downloading))
        rig.until(TIMEOUT, "both downloads are under way", lambda: node.registry.waiting[downloading.layer]
                  and node.registry.waiting[streaming.layer])
        os.kill(node.pid("agent"), signal.SIGSTOP)
        written = [file.read_text() for file in ingests.glob("*/ref")]
    try:
        assert len(written) == 1 and streaming.layer in written[0], f"containerd downloads {written}"
        for pull in [*pulls, node.begin_pull(new)]:
            pull.result(PULL_SECONDS)
        for image in (streaming, downloading, new):
            node.check_data(image)
    finally:
        os.kill(node.pid("agent"), signal.SIGCONT)
    node.await_mirror(True)


def test_base_without_agent(node):
    """The layer below a new image came with a larger one, and nothing has needed it alone so far."""
    # A pull would wait for a larger layer that is held back.
    base = images.tar_layer({"other": node.publisher.random.randbytes(2 << 20)})
    old, early, new = (Image(node, name, base=base) for name in ("old", "early", "new"))
    with node.registry.holding(images.digest(base.data)):
        node.pull(old)
        node.stop_agent()
    # The base is incomplete, and the agent could not complete it with this pull's credentials.
    refusal = node.begin_pull(early).exception(PULL_SECONDS)
    assert "chunkd was not running when this pull began" in str(refusal), refusal
    node.start_agent()
    node.await_mirror(True)
    node.pull(early)
    node.complete(old)
    os.kill(node.pid("agent"), signal.SIGSTOP)
    try:
        node.pull(new)
    finally:
        os.kill(node.pid("agent"), signal.SIGCONT)
    node.start_agent()
    assert "cannot be served" not in node.log("agent"), node.log("agent")
    node.await_mirror(True)
    assert node.mounted(old)
    for image in (old, early, new):
        node.runtime.cri("Image", "RemoveImage", image={"image": image.name})
    rig.until(TIMEOUT, "the image and its base are removed", lambda: not any(map(node.mounted, (old, early, new)))
              and not (node.directory / "state/gate/layers" / base.diff_id.removeprefix("sha256:")).exists())


def kill_pull(node, image, held):
    """containerd dies while it downloads a blob, in a pull that the agent has seen nothing of."""
    node.stop_agent()
    with node.registry.holding(held, after=0):
        pull = node.begin_pull(image)
        rig.until(TIMEOUT, "containerd downloads", lambda: node.registry.waiting[held])
        node.restart_containerd("KILL")
    assert pull.exception(TIMEOUT)
    node.start_agent()


def check_lazy(node, image):
    for password in (None, "wrong"):
        assert node.begin_pull(image, password).exception(TIMEOUT), f"pulled with the password {password}"
    with node.registry.holding(image.layer, after=0):
        node.pull(image)
        assert node.mounted(image)
    for password in (None, "wrong"):
        assert node.begin_pull(image, password).exception(TIMEOUT), f"pulled with the password {password}"
    node.check_data(image)


def test_retries(node):
    node.stop_watchdog()
    image = Image(node, "manifest-only")
    kill_pull(node, image, image.config)
    check_lazy(node, image)

    node.start_watchdog()
    node.await_mirror(True)
    image = Image(node, "manifest-and-config")
    rig.until(TIMEOUT, "the first pull's lease is released", lambda: node.log("watchdog").count("interrupted pulls\"") == 1)
    kill_pull(node, image, image.layer)
    rig.until(TIMEOUT, "the lease is released", lambda: node.log("watchdog").count("interrupted pulls\"") == 2)
    node.await_mirror(True)
    check_lazy(node, image)


def test_absent_agent(node):
    whole, unused, used, new = (Image(node, name) for name in ("whole", "unused", "used", "new"))
    node.pull(whole)
    node.complete(whole)
    containerd, absences = node.pid("containerd"), node.log("watchdog").count("is absent")
    with node.registry.holding(unused.layer), node.registry.holding(used.layer):
        for image in (unused, used):
            node.pull(image)
        node.start_agent()
        old = node.start(used)
        assert node.has(unused) and node.log("watchdog").count("is absent") == absences
        node.stop_agent()
    node.pull(new)
    rig.until(TIMEOUT, "the unused image is forgotten", lambda: not node.has(unused))
    assert node.has(whole) and node.has(used)
    refusal = node.pool.submit(node.start, used).exception(TIMEOUT)
    assert "is incomplete, and chunkd is not running" in str(refusal), refusal
    assert node.execute(old, "ls", "/data") == "/data\n"
    # The kubelet keeps a stopped container.
    node.runtime.cri("Runtime", "StopContainer", container_id=old.name)
    rig.until(TIMEOUT, "the image of the stopped container is forgotten", lambda: not node.has(used))
    rig.until(TIMEOUT, "the watchdog's pass ends", lambda: "chunkwatch" not in rig.run(
        "ctr", "-a", node.directory / "containerd/containerd.sock", "-n", "k8s.io", "leases", "ls"))
    for image in (unused, used):
        node.pull(image)
    for image in (whole, unused, used, new):
        node.check_data(image)
    node.runtime.end(old)
    assert node.pid("containerd") == containerd

    node.start_agent()
    rig.until(TIMEOUT, "the absence ends", lambda: not (node.directory / "run/agent-absent").exists())
    node.await_mirror(True)
    check_lazy(node, Image(node, "afterwards"))


def test_provider(node):
    """The plugin and the file that it reads exist only in the node's root."""
    root, shared = Path(rig.WORK, "root"), Path("/run/chunkd-doctor")
    version = "credentialprovider.kubelet.k8s.io/v1"
    response = {"apiVersion": version, "kind": "CredentialProviderResponse", "cacheKeyType": "Registry",
                "auth": {PRIVATE: {"username": USER, "password": PASSWORD}}}
    config = json.dumps({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [
        {"name": "busybox", "apiVersion": version, "matchImages": [PRIVATE], "defaultCacheDuration": "1h",
         "args": ["cat", "/cloud.json"]}]})
    files = {"cloud.json": json.dumps(response), "config.json": config, "dev/null": "",
             "opt/chunkd/providers": "CONFIG=/config.json\nBIN_DIR=/\n"}
    for name, text in files.items():
        (root / name).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        (root / name).write_text(text)
    shutil.copy(shutil.which("busybox"), root)
    for library in rig.run("sh", "-c", 'ldd "$0" | grep -o "/[^ ]*" || true', root / "busybox").split():
        rig.run("cp", "--parents", library, root)
    (node.directory / "providers.json").write_text(config)
    node.agent.configure(f"credentials.providerConfig: {node.directory}/providers.json\ncredentials.providerBinDir: /none")
    shared.mkdir()
    node.callback(shutil.rmtree, shared)
    node.callback(rig.Process(node.agent.command("serve-node", root), node.directory / "serve-node.log").stop)
    node.start_agent()
    rig.until(TIMEOUT, "serve-node listens", (shared / "providers.sock").exists)
    node.agent.control("prefetch", Image(node, "provided").name)
    report = node.agent.attempt("doctor").stdout.decode()
    assert "kernel" in report and "`gate` does not respond" not in report, report
