"""A registry and one node of any release, in the private namespaces that `stored` runs in."""

import contextlib
import grp
import json
import os
import pwd
import struct
import subprocess
import time
import urllib.request

REGISTRY = "127.0.0.1:5000"
MIRROR = "127.0.0.1:4712"


def run(*words, data=None):
    result = subprocess.run([str(word) for word in words], input=data, capture_output=True, timeout=120, check=False)
    if result.returncode != 0:
        raise RuntimeError(f"{' '.join(map(str, words))}: status {result.returncode}: {result.stderr.decode()}")
    return result.stdout


def get(url):
    accept = {"Accept": "application/vnd.oci.image.manifest.v1+json"}
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(urllib.request.Request(url, headers=accept), timeout=60) as response:
        return response.read()


def until(what, condition):
    end, failure = time.monotonic() + 60, None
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
    def __init__(self, programs, work):
        self.programs, self.work, self.processes = programs, work, {}
        self.config = work / "config.yaml"
        self.config.write_text(f"""
stateDir: {work}/state
runDir: {work}/run
hydrate: {{enabled: false}}
readAhead: {{windowMax: 0}}
trace: {{replay: false}}
snapshotter: {{enabled: true}}
mirror: {{enabled: true, registries: "{REGISTRY}"}}
registries: {{"{REGISTRY}": {{plainHTTP: true}}}}
""")
        os.environ["CHUNKD_CONFIG"] = str(self.config)
        # The first release served containerd from chunkd, and had only native images.
        self.has_chunksnap = (programs / "chunksnap").exists()

    def control(self, command, *words):
        return json.loads(run(self.programs / "chunkctl", *command.split(), "-o", "json", *words) or "{}")

    def spawn(self, name, *words):
        with (self.work / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen([str(word) for word in words], stdout=log, stderr=log)

    def end(self, *names):
        for name in names:
            if process := self.processes.pop(name, None):
                process.terminate()
                process.wait(60)

    def start_registry(self):
        config = self.work / "registry.yaml"
        storage = {"filesystem": {"rootdirectory": f"{self.work}/registry"}}
        config.write_text(json.dumps({"version": "0.1", "storage": storage, "http": {"addr": REGISTRY}}))
        self.spawn("registry", "docker-registry", "serve", config)
        until("the registry", lambda: get(f"http://{REGISTRY}/v2/"))

    def start(self):
        options = run(self.programs / "chunkctl", "gate-options").decode().split()
        if self.has_chunksnap:
            options += ["--indexers", self.work / "indexers.pem"]
        self.spawn("chunkgate", "env", "-u", "CHUNKD_CONFIG", self.programs / "chunkgate", *options)
        until("chunkgate", (self.work / "run/gate.sock").exists)
        if self.has_chunksnap:
            options = run(self.programs / "chunkctl", "snapshot-options").decode().split()
            user = f"{pwd.getpwnam('chunksnap').pw_uid}:{grp.getgrnam('chunkd').gr_gid}"
            self.spawn("chunksnap", self.programs / "chunksnap", *options, "--user", user)
        self.spawn("chunkd", self.programs / "chunkd")
        until("chunkd", lambda: self.control("stat")["gateConnected"])
        until("the snapshotter", lambda: self.snapshots("List")[0] == 0)

    def stop(self):
        self.end("chunksnap", "chunkd", "chunkgate")

    def api(self, path, body=None):
        data = ["--data", json.dumps(body)] if body is not None else []
        return run("curl", "-sSf", "--unix-socket", self.work / "run/control.sock", *data, f"http://chunkd/v1/{path}")

    def metric(self, name):
        page = get("http://127.0.0.1:4711/metrics").decode()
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
