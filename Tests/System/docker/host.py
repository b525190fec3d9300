"""The host inside `boot`: two registries, containerd, Docker and chunkd, all under its own systemd."""

import base64
import dataclasses
import gzip
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
from pathlib import Path

import rig

BOOT = Path(__file__).with_name("boot")
PUBLIC, PRIVATE, MIRROR = "127.0.0.1:5000", "127.0.0.1:5001", "127.0.0.1:4712"
LOGIN = "user:secret"
OCI = "application/vnd.oci.image."
DAEMON, CONTAINERD, CHUNKD = Path("/etc/docker/daemon.json"), Path("/etc/containerd/config.toml"), Path("/etc/chunkd/config.yaml")
UNITS = Path("/etc/systemd/system")
NO_NETWORK = '\t"iptables": false,\n\t"ip6tables": false,\n\t"ip-forward": false,\n\t"userland-proxy": false,\n\t"bridge": "none"'
SETTINGS = f'registries: {{"{PUBLIC}": {{plainHTTP: true}}, "{PRIVATE}": {{plainHTTP: true}}}}\n{rig.ON_DEMAND}'


def attempt(*command, **options):
    return subprocess.run(list(map(str, command)), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=200,
                          check=False, **options)


def succeeds(*command, **options):
    done = attempt(*command, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}"
    return done.stdout


def fails(text, *command):
    done = attempt(*command)
    assert done.returncode != 0 and re.search(text, done.stdout, re.DOTALL), f"{command}: status {done.returncode}: {done.stdout}"


def docker(*arguments):
    return rig.run("docker", *arguments, timeout=200).strip()


def systemctl(*arguments):
    return succeeds("systemctl", *arguments).strip()


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)


def digest(data):
    return "sha256:" + hashlib.sha256(data).hexdigest()


def logins(path, *registries):
    write(path, json.dumps({"auths": {name: {"auth": base64.b64encode(LOGIN.encode()).decode()} for name in registries}}))
    return path


def configure(settings=""):
    """Gives chunkd these settings, and an empty mirror."""
    CHUNKD.write_text(SETTINGS + settings + "\n")
    systemctl("stop", "chunkd")
    shutil.rmtree("/var/lib/chunkd/agent/mirror", ignore_errors=True)
    systemctl("restart", "chunksnap", "chunkd")
    rig.until(60, "chunkd answers", lambda: '"gateConnected" : true' in attempt("chunkctl", "stat", "-o", "json").stdout)
    if "mirror" in settings:
        rig.until(60, "the mirror answers", lambda: attempt("curl", "-sf", f"http://{MIRROR}/v2/").returncode == 0)


def start():
    assert Path("/t/command").exists(), "this reconfigures the host, so it runs only behind `boot`"
    os.environ.update(HOME="/root", PATH="/usr/sbin:/usr/bin:/tools/clients/bin")
    for point in rig.run("findmnt", "-rn", "-t", "cgroup,cgroup2", "-o", "TARGET").split():
        rig.run("mount", "-o", "remount,bind,rw", point)
    for directory in ("bin", "sbin", "libexec"):
        if Path("/tools/docker/usr", directory).exists():
            rig.run("cp", "-rsf", f"/tools/docker/usr/{directory}", "/usr/")
    rig.run("cp", *Path("/tools/docker").glob("**/systemd/system/docker.*"), UNITS)
    for runc in Path("/tools").glob("kubernetes/bin/runc"):
        rig.run("ln", "-sf", runc, "/usr/sbin/")
    rig.run("groupadd", "--force", "docker")
    shutil.rmtree("/root/.docker", ignore_errors=True)
    Path("/t/htpasswd").write_text(rig.run("htpasswd", "-Bbn", *LOGIN.split(":")))
    for name, address, auth in (("public", PUBLIC, {}), ("private", PRIVATE, {"htpasswd": {"realm": "test", "path": "/t/htpasswd"}})):
        Path(f"/t/{name}.json").write_text(json.dumps({
            "version": "0.1", "log": {"level": "error"}, "storage": {"filesystem": {"rootdirectory": f"/t/{name}"}},
            "http": {"addr": address, "secret": "test"}, **({"auth": auth} if auth else {})}))
        write(UNITS / f"{name}.service", f"[Service]\nExecStart=docker-registry serve /t/{name}.json\nStandardOutput=append:/t/access\n")
    systemctl("daemon-reload")
    start_registries()
    rig.run("chunkctl", "pki", "init", "/t/pki", "--trust-domain", "chunkd.local")
    rig.run("chunkctl", "pki", "issue", "/t/pki", "pipeline", "--indexer")
    rig.run("install", "-m", "644", "/t/pki/ca.crt", "/etc/chunkd/indexers.pem")


def start_registries():
    systemctl("start", "public", "private")
    rig.until(60, "the registries listen", lambda: rig.accepts(5000) and rig.accepts(5001))


def new_containerd(version, config):
    """Stops Docker and containerd, and gives them empty directories. overlayfs does not work on this host's root."""
    systemctl("stop", "docker.socket", "docker", "containerd")
    attempt("systemctl", "reset-failed")
    rig.run("cp", "-sf", *Path(f"/tools/containerd-{version}").iterdir(), "/usr/bin/")
    for name in ("docker", "containerd"):
        os.makedirs(f"/var/lib/{name}", exist_ok=True)
        rig.run("mount", "--bind", rig.run("mktemp", "-d", "-p", "/t").strip(), f"/var/lib/{name}")
    write(CONTAINERD, config)


def new_docker(version="2.1", more=""):
    """Docker as Debian installs it, and chunkd without its snapshotter."""
    new_containerd(version, '# As in Docker\'s packages.\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\nversion = 2\n')
    # Docker 29 keeps overlay2 only where an earlier release has used it.
    os.makedirs("/var/lib/docker/overlay2/l")
    write(DAEMON, f"{{\n{NO_NETWORK}{more}\n}}\n")
    configure()
    systemctl("start", "docker")


def configuration():
    """Every file that the setup could change."""
    paths = [path for top in (DAEMON.parent, CONTAINERD.parent, CHUNKD.parent, UNITS) for path in top.rglob("*")]
    return {path: path.read_bytes() if path.is_file() else None for path in paths}


def layer(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    return archive.getvalue()


@dataclasses.dataclass
class Image:
    name: str
    layers: list
    size: int
    # The digest of the file /data.
    data: str

    def sent(self):
        """The bytes of its layers that the registries have sent."""
        lines = re.findall(r'"GET \S+/blobs/(\S+) HTTP/1.1" 20[06] (\d+)', Path("/t/access").read_text())
        return sum(int(size) for blob, size in lines if blob in self.layers)

    def check_archive(self, path):
        with tarfile.open(path) as tar:
            found = {digest(tar.extractfile(entry).read()) for entry in tar if entry.isfile()}
        assert set(self.layers) <= found, f"{path} lacks layers of {self.name}"

    def check_run(self):
        output = docker("run", "--rm", "--network", "none", self.name, "/busybox", "sha256sum", "/data")
        assert output.split()[0] == self.data.partition(":")[2], output

    def stored(self, root="/var/lib/containerd"):
        """How many of its layers containerd has."""
        return sum(Path(root, "io.containerd.content.v1.content/blobs", name.replace(":", "/")).exists() for name in self.layers)

    def registry_file(self):
        name = self.layers[-1].partition(":")[2]
        return Path(f"/t/public/docker/registry/v2/blobs/sha256/{name[:2]}/{name}/data")


def publish(name, size=3 << 20, is_multiplatform=False):
    """Pushes and indexes an image of two layers that no other image has."""
    layout = Path(rig.run("mktemp", "-d", "-p", "/t").strip())

    def blob(kind, data):
        data = data if isinstance(data, bytes) else json.dumps(data).encode()
        (layout / "blobs/sha256").mkdir(parents=True, exist_ok=True)
        (layout / "blobs" / digest(data).replace(":", "/")).write_bytes(data)
        return {"mediaType": OCI + kind, "digest": digest(data), "size": len(data)}

    def manifest(architecture, tars):
        platform = {"architecture": architecture, "os": "linux"}
        config = blob("config.v1+json", {**platform, "config": {}, "rootfs": {"type": "layers", "diff_ids": list(map(digest, tars))},
                                         "history": [{"created": "2020-01-01T00:00:00Z"} for _ in tars]})
        layers = [blob("layer.v1.tar+gzip", gzip.compress(tar, 1)) for tar in tars]
        document = {"schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", "config": config, "layers": layers}
        return {**blob("manifest.v1+json", document), "platform": platform}, layers

    data = os.urandom(size)
    base = {"busybox": Path("/usr/bin/busybox").read_bytes(), "unique": data[:16], "etc/alpine-release": b"3.20.0\n",
            "lib/apk/db/installed": b"P:marker-package\nV:1.0-r0\n\n"}
    top, layers = manifest(rig.run("dpkg", "--print-architecture").strip(), [layer(base), layer({"data": data})])
    if is_multiplatform:
        other, _ = manifest("s390x", [layer({"other": data[:16]})])
        top = blob("index.v1+json", {"schemaVersion": 2, "mediaType": OCI + "index.v1+json", "manifests": [other, top]})
    (layout / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [top]}))
    (layout / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
    authfile = logins(Path("/t/auth.json"), PRIVATE)
    rig.run("/usr/bin/skopeo", "copy", "--all", "--insecure-policy", "--dest-tls-verify=false", "--authfile", authfile, f"oci:{layout}",
            f"docker://{name}")
    rig.run("chunkctl", "image", "index", name, "--cert", "/t/pki/pipeline.crt", "--key", "/t/pki/pipeline.key", "--authfile", authfile)
    image = Image(name, [entry["digest"] for entry in layers], sum(entry["size"] for entry in layers), digest(data))
    rig.until(10, "the registry logs the indexer's downloads", lambda: image.sent() >= image.size)
    os.truncate("/t/access", 0)
    return image
