"""Registries and nodes of any release since 0.2.0, in private namespaces."""

import contextlib
import grp
import hashlib
import json
import os
import pwd
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

import rig

REGISTRY = "127.0.0.1:5000"
MIRROR = "127.0.0.1:4712"


def isolated(body):
    """Calls body(work directory) in new mount, network and process namespaces, with which all that it starts ends."""
    if work := os.environ.get("RELEASES_WORK"):
        os.umask(0o022)
        run("ip", "link", "set", "lo", "up")
        body(Path(work))
        return 0
    if os.geteuid() != 0:
        rig.skip("the tests of releases need root")
    with rig.workspace() as work:
        unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        environment = {"PATH": os.environ["PATH"], "HOME": work, "RELEASES_WORK": work}
        status = subprocess.run([*unshare, sys.executable, *sys.argv], env=environment, timeout=900, check=False).returncode
        for log in [*Path(work).glob("chunk*.log"), *Path(work).glob("node-*/chunk*.log")] if status else []:
            print(f"--- {log.relative_to(work)}\n{log.read_text()[-3000:]}")
        return status


def same(what, found, expected):
    assert found == expected, f"{what}: expected {expected}, found {found}"
    print(f"ok: {what}", flush=True)


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def run(*words, data=None):
    result = subprocess.run([str(word) for word in words], input=data, capture_output=True, timeout=120, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, words))}: status {result.returncode}: {result.stderr.decode()}")
    return result.stdout


def get(url, headers=None):
    headers = {"Accept": "application/vnd.oci.image.manifest.v1+json", **(headers or {})}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers=headers), timeout=60) as response:
        return response.read()


def push_oci_image(work, reference, trees, *options):
    """An image with one layer for each tree, or for each list of arguments of `umoci insert`. The options are skopeo's."""
    layout = Path(tempfile.mkdtemp(dir=work)) / "layout"
    run("umoci", "init", "--layout", layout)
    run("umoci", "new", "--image", f"{layout}:1")
    for tree in trees:
        run("umoci", "insert", "--image", f"{layout}:1", *(tree if isinstance(tree, list) else [tree, "/"]))
    run("skopeo", "copy", "--insecure-policy", "--dest-tls-verify=false", *options, f"oci:{layout}:1", f"docker://{reference}")


def until(what, condition, seconds=60):
    end, failure = time.monotonic() + seconds, None
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (OSError, RuntimeError) as error:
            failure = error
        time.sleep(0.05)
    raise RuntimeError(f"timed out waiting for {what}: {failure}")


def field(number, value):
    """A length-delimited field of a protocol buffer."""
    value = value.encode() if isinstance(value, str) else value
    length, head = len(value), bytes([number << 3 | 2])
    while length > 127:
        head, length = head + bytes([length & 127 | 128]), length >> 7
    return head + bytes([length]) + value


def fields(message):
    """The fields of a message that has only length-delimited ones, as (number, bytes)."""
    while message:
        number, length, at = message[0] >> 3, 0, 1
        while True:
            length |= (message[at] & 127) << 7 * (at - 1)
            at += 1
            if message[at - 1] < 128:
                break
        yield number, message[at : at + length]
        message = message[at + length :]


class Node:
    """It has the snapshotter and the mirror. `settings` replaces whole sections."""

    def __init__(self, programs, work, **settings):
        self.programs, self.work, self.processes = programs, work, {}
        self.config = work / "config.yaml"
        self.settings = {
            "stateDir": f"{work}/state",
            "runDir": f"{work}/run",
            "registriesDir": f"{work}/registries",
            "snapshotter": {"enabled": True},
            "metrics": {"address": "127.0.0.1:4711"},
            "mirror": {"enabled": True, "registries": REGISTRY},
            "registries": {REGISTRY: {"plainHTTP": True}},
            **settings,
        }
        work.mkdir(exist_ok=True)
        self.configure()

    def configure(self, more=""):
        """Takes effect at the next start. `more` is YAML."""
        self.config.write_text("".join(f"{key}: {json.dumps(value)}\n" for key, value in self.settings.items()) + more)

    def program(self, name):
        return ["env", f"CHUNKD_CONFIG={self.config}", self.programs / name]

    def control(self, command, *words):
        return json.loads(run(*self.program("chunkctl"), *command.split(), "-o", "json", *words) or "{}")

    def spawn(self, name, *words):
        with (self.work / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen([str(word) for word in words], stdout=log, stderr=log)

    def end(self, *names):
        for name in names:
            if process := self.processes.pop(name, None):
                process.terminate()
                process.wait(60)

    def start_registry(self, address=REGISTRY, name="registry", http=None, **settings):
        """Its data is in the directory `name`. The settings are those of the registry."""
        port = int(address.removeprefix("127.0.0.1:"))
        self.processes[name] = rig.Registry(port, self.work / name, http, **settings).process.child

    def start(self, with_agent=True):
        options = run(*self.program("chunkctl"), "gate-options").decode().split()
        (self.work / "indexers.pem").touch()
        self.spawn("chunkgate", self.programs / "chunkgate", *options, "--indexers", self.work / "indexers.pem")
        until("chunkgate", (self.work / "run/gate.sock").exists)
        options = run(*self.program("chunkctl"), "snapshot-options").decode().split()
        user = f"{pwd.getpwnam('chunksnap').pw_uid}:{grp.getgrnam('chunkd').gr_gid}"
        self.spawn("chunksnap", self.programs / "chunksnap", *options, "--user", user)
        if with_agent:
            self.start_agent()
        until("the snapshotter", lambda: self.snapshots("List")[0] == 0)

    def start_agent(self):
        self.spawn("chunkd", *self.program("chunkd"))
        until("chunkd", lambda: self.control("stat")["gateConnected"])

    def stop(self):
        self.end("chunksnap", "chunkd", "chunkgate")

    def api(self, path, body=None):
        data = ["--data", json.dumps(body)] if body is not None else []
        return run("curl", "-sSf", "--unix-socket", self.work / "run/control.sock", *data, f"http://chunkd/v1/{path}")

    def metric(self, name):
        page = get(f"http://{self.settings['metrics']['address']}/metrics").decode()
        return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith(f"{name} "))

    @contextlib.contextmanager
    def mounted(self, reference):
        target = self.work / "mnt"
        target.mkdir(exist_ok=True)
        self.control("mount", reference, target)
        yield target
        self.control("umount", target)

    def snapshots(self, method, *values, labels=None):
        """Calls containerd's snapshots service as containerd does. Returns the gRPC status and the response."""
        message = b"".join(field(number, value) for number, value in enumerate(["chunkd", *values], 1))
        message += b"".join(field(4, field(1, key) + field(2, value)) for key, value in (labels or {}).items())
        headers = self.work / "headers"
        body = run(
            *["curl", "-sS", "-m", "60", "--http2-prior-knowledge", "--data-binary", "@-", "-D", headers],
            *["--unix-socket", self.work / "run/snapshotter.sock", "-H", "content-type: application/grpc"],
            f"http://containerd/containerd.services.snapshots.v1.Snapshots/{method}",
            data=struct.pack(">BI", 0, len(message)) + message,
        )
        return int(headers.read_text().partition("grpc-status:")[2].split()[0]), body[5:]

    def parent(self, key):
        status, response = self.snapshots("Stat", key)
        assert status == 0, f"Stat {key}: gRPC status {status}"
        ((_, info),) = fields(response)
        return next((value for number, value in fields(info) if number == 2), b"").decode()

    @contextlib.contextmanager
    def root(self, method, *values):
        """Mounts what Prepare or Mounts returns."""
        status, response = self.snapshots(method, *values)
        assert status == 0, f"{method} {values}: gRPC status {status}"
        ((_, mount),) = fields(response)
        parts = [(number, value.decode()) for number, value in fields(mount)]
        target = self.work / "root"
        target.mkdir(exist_ok=True)
        options = ",".join(value for number, value in parts if number == 4)
        run("mount", "-t", dict(parts)[1], "-o", options, dict(parts)[2], target)
        yield target
        run("umount", target)
