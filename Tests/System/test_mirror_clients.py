"""The examples of docs/use/mirror.md for the mirror service, with the real clients. Each test has its own network and /etc/hosts."""

import base64
import concurrent.futures
import contextlib
import json
import os
import re
import ssl
import subprocess
import tempfile
import threading
from pathlib import Path

import harness
import pytest
import rig
from rig import docker, mirror_service
from rig.cri import Containerd
from rig.memory_registry import LOGIN, OCI, Layer, MemoryRegistry, digest

pytestmark = [pytest.mark.long, pytest.mark.isolated("scripts/contained", "--isolate", "600")]

# Docker trusts loopback addresses without TLS, which would hide a missing option.
ADDRESS = "10.99.0.1"
SERVICE, HUB, OTHER = "chunkd-mirror.chunkd.svc", "docker.io", "registry.example:5000"
NAMES = ("registry-1.docker.io", "registry.example")


def examples(heading):
    section = Path(rig.TOP, "docs/use/mirror.md").read_text().partition(f"### {heading}\n")[2].partition("\n##")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


class Recording(mirror_service.FullHandler):
    def do_GET(self):
        self.server.logins.add(self.headers["Authorization"])
        if self.server.redirect and self.path.startswith("/v2/redirected/"):
            return self.respond(307, {"Location": self.server.redirect + self.path})
        if self.server.redirect and self.target()[0] == "realm":
            return self.respond(401, {"WWW-Authenticate": f'Bearer realm="{self.server.redirect}/token"'})
        # These clients send credentials only after a challenge here.
        if self.path == "/v2/" and self.server.server_port != 443 and not self.headers["Authorization"]:
            return self.respond(401, {"WWW-Authenticate": self.challenge("")})
        if self.command == "GET" and self.target()[1] == "manifests" and not self.headers["Authorization"]:
            self.server.allowance -= 1
            if self.server.allowance < 0:
                return self.respond(429, {})
        return super().do_GET()

    do_HEAD = do_GET


class Registry(MemoryRegistry):
    """A stand-in with TLS."""

    def __init__(self, name, address, context):
        self.address, self.context, self.logins, self.redirect = address, context, set(), None
        # The number of manifests that clients without a login still get.
        self.allowance = 1 << 30
        super().__init__(Recording)
        self.host = name

    def server_bind(self):
        self.server_address = self.address
        super().server_bind()
        self.socket = self.context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)


class Scene(contextlib.ExitStack):
    def __init__(self, disk, monkeypatch):
        super().__init__()
        self.disk = disk
        rig.run("ip", "address", "add", ADDRESS, "dev", "lo")
        rig.run("sysctl", "net.ipv4.ip_unprivileged_port_start=0")
        for name in ("upper", "work"):
            (disk / name).mkdir()
        rig.run("mount", "-t", "overlay", "-o", f"lowerdir=/etc,upperdir={disk}/upper,workdir={disk}/work", "etc", "/etc")
        self.callback(rig.run, "umount", "-l", "/etc")
        Path("/etc/hosts").write_text(f"127.0.0.1 localhost\n{ADDRESS} {SERVICE} {' '.join(NAMES)}\n")
        certificate = f"{disk}/registry.crt"
        rig.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=stand-in", "-keyout", disk / "key",
                "-out", certificate, "-addext", "subjectAltName=IP:127.0.0.1," + ",".join(f"DNS:{name}" for name in NAMES))
        self.context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.context.load_cert_chain(certificate, disk / "key")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            monkeypatch.delenv(name)
        variables = {"SSL_CERT_FILE": certificate, "HOME": disk, "REGISTRY_AUTH_FILE": disk / "auth.json",
                     "USERNAME": LOGIN["username"], "PASSWORD": LOGIN["password"]}
        for name, value in variables.items():
            monkeypatch.setenv(name, str(value))
        self.hub, self.other = (self.enter_context(Registry(name, (ADDRESS, port), self.context))
                                for name, port in ((HUB, 443), (OTHER, 5000)))
        self.agent = self.enter_context(
            mirror_service.Agent(disk / "agent", 80, {name: {"caFile": certificate} for name in (HUB, OTHER)}, quota="64MiB"))

    def image(self, registry, repository, mebibytes=1):
        return registry.push(f"{repository}:1", [Layer.of_files({"data": os.urandom(mebibytes << 20)})])

    def shell(self, script):
        return rig.run("bash", "-ec", script, cwd=self.disk, timeout=200)

    def check(self, pull, registry, repository, copies=1):
        """Two jobs cost so many copies. `pull` must leave its store empty."""
        image = self.image(registry, repository)
        for _ in range(2):
            pull(image.reference)
        found = registry.sent[image.layers[0].digest] / len(image.layers[0].blob)
        assert round(found, 1) == copies, f"{image.reference}: {found} copies"

    def check_outage(self, pull, registry):
        """The agent is killed in the middle of a layer, and stays down for a further pull."""
        image = self.image(registry, "team/interrupted", 12)
        with concurrent.futures.ThreadPoolExecutor() as pool, registry.holding_piece(image.layers[0], 8 << 20):
            job = pool.submit(pull, image.reference)
            registry.await_held_piece()
            self.agent.process.kill()
            job.result()
        self.check(pull, registry, "team/direct", copies=2)


@pytest.fixture
def scene(request, monkeypatch):
    # The first run downloads the programs, which it can do only outside.
    docker.programs()
    monkeypatch.setenv("PATH", f"{os.environ['PATH']}:{rig.run(f'{rig.TOP}/cluster/kubernetes/programs', 'clients').strip()}")
    with harness.container_disk(request.config, 2) as disk:
        if not request.config.option.isolated:
            yield None
            return
        with Scene(disk, monkeypatch) as made, harness.on_failure(request, lambda: print(made.agent.process.log.read_text())):
            yield made


@contextlib.contextmanager
def dockerd(scene, is_classic):
    option, hosts = examples("Docker in Docker")
    path = Path("/etc/docker/certs.d", OTHER, "hosts.toml")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(hosts)
    settings = {"features": {"containerd-snapshotter": False}, "storage-driver": "overlay2"} if is_classic else {}
    with (MemoryRegistry() as for_pause, Containerd(scene.disk / "containerd", for_pause) as containerd,
          docker.Docker(containerd, [], options=option.split()[1:], overrides=settings) as daemon):
        (scene.disk / ".docker").symlink_to(daemon.directory)
        config = daemon.directory / "config.json"
        auth = {"auth": base64.b64encode(":".join(LOGIN.values()).encode()).decode()}
        config.write_text(json.dumps(json.loads(config.read_text()) | {"auths": {OTHER: auth, "https://index.docker.io/v1/": auth}}))
        yield daemon


@pytest.mark.parametrize("store", ["containerd", "classic"])
def test_docker(scene, store):
    def pull(name):
        daemon("pull", name)
        daemon("rmi", name)

    with dockerd(scene, store == "classic") as daemon:
        scene.check(pull, scene.hub, "library/app")
        if store == "classic":
            scene.check(pull, scene.hub, "private/app")
        else:
            scene.check(pull, scene.other, "team/app")
        scene.check(pull, scene.other, "private/app", copies=2)
        scene.check_outage(pull, scene.hub)


def test_buildkit(scene):
    def build(name):
        daemon.build("built", f"FROM {name} AS base\nFROM scratch\nCOPY --from=base /data /\n")
        daemon("rmi", "built")
        daemon("builder", "prune", "--all", "--force")

    with dockerd(scene, False) as daemon:
        scene.check(build, scene.other, "private/without-login", copies=2)
        scene.shell(examples("BuildKit")[1])
        scene.check(build, scene.other, "private/app")
        scene.check(build, scene.hub, "library/app")
        # The service gets the other registry's login for this image too. The stand-in would accept it.
        scene.check(build, scene.hub, "private/app", copies=2)
        scene.check_outage(build, scene.hub)


@pytest.mark.parametrize("client", ["podman", "skopeo"])
def test_podman_and_skopeo(scene, monkeypatch, client):
    registries, commands, _ = examples("Podman, Buildah and skopeo")
    login, *pulls = commands.replace("\\\n", "").splitlines()
    Path("/etc/containers").mkdir(exist_ok=True)
    Path("/etc/containers/registries.conf").write_text(registries)
    monkeypatch.setenv("CONTAINERS_REGISTRIES_CONF", "/etc/containers/registries.conf")
    policy = scene.disk / ".config/containers/policy.json"
    policy.parent.mkdir(parents=True)
    policy.write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    podman = f'podman() {{ command podman --root {scene.disk}/podman --storage-driver vfs --cgroup-manager cgroupfs "$@"; }}\n'

    def pull(name):
        command = next(line for line in pulls if line.startswith(client)).replace(f"{OTHER}/team/app:1", name)
        scene.shell(f"{podman}{command}\n{'podman rmi --all' if client == 'podman' else 'rm -r app'}")

    scene.shell(f'{podman}podman login -u "$USERNAME" -p "$PASSWORD" {OTHER}')
    scene.check(pull, scene.other, "private/without-login", copies=2)
    scene.shell(podman + login)
    scene.check(pull, scene.other, "private/app")
    scene.check(pull, scene.hub, "library/app")
    assert scene.hub.logins == {None}, f"Docker Hub has received {scene.hub.logins}"
    scene.check_outage(pull, scene.hub)


class Job:
    """Podman and skopeo with an empty store and a login for the registry, with or without the manual's registries.conf."""

    def __init__(self, scene, is_mirrored, policy='{"default": [{"type": "insecureAcceptAnything"}]}'):
        self.scene, self.home = scene, Path(tempfile.mkdtemp(dir=scene.disk))
        self.settings = self.home / ".config/containers"
        (self.settings / "registries.d").mkdir(parents=True)
        for name, text in {
            "registries.conf": examples("Podman, Buildah and skopeo")[0] if is_mirrored else "", "policy.json": policy,
            "auth.json": json.dumps({"auths": {OTHER: {"auth": base64.b64encode(":".join(LOGIN.values()).encode()).decode()}}}),
            "storage.conf": f'[storage]\ndriver = "overlay"\ngraphroot = "{self.home}/store"\nrunroot = "{self.home}/run"\n'
                            '[storage.options.overlay]\nskip_mount_home = "true"\n'
                            '[storage.options.pull_options]\nenable_partial_images = "true"\n',
        }.items():
            (self.settings / name).write_text(text)

    def __call__(self, command):
        return self.scene.shell(f"""cd {self.home}; export HOME=$PWD REGISTRY_AUTH_FILE={self.settings}/auth.json
            export CONTAINERS_STORAGE_CONF={self.settings}/storage.conf
            install -D {self.settings}/registries.conf /etc/containers/registries.conf
            podman() {{ command podman --cgroup-manager cgroupfs "$@"; }}
            {command}""")


def add_manifest(content, tag, **fields):
    made = json.dumps({"schemaVersion": 2, **fields}).encode()
    content |= {tag: made, digest(made): made}


def test_signatures(scene):
    """The signatures' manifest is larger than those that the service keeps."""
    signed, unsigned = (scene.image(scene.other, f"team/{name}") for name in ("signed", "unsigned"))
    payload = json.dumps({"optional": {}, "critical": {
        "type": "cosign container image signature", "identity": {"docker-reference": signed.reference},
        "image": {"docker-manifest-digest": signed.manifest}}}).encode()
    (scene.disk / "payload").write_bytes(payload)
    signature = scene.shell("""openssl ecparam -genkey -name prime256v1 -out signer; openssl pkey -in signer -pubout -out signer.pub
        openssl dgst -sha256 -sign signer payload | base64 -w0""")
    content = scene.other.content[signed.repository]
    content[digest(payload)] = payload
    layer = {"mediaType": "application/vnd.dev.cosign.simplesigning.v1+json", "digest": digest(payload), "size": len(payload),
             "annotations": {"dev.cosignproject.cosign/signature": signature, "example.certificate": "x" * 6144}}
    add_manifest(content, signed.manifest.replace(":", "-") + ".sig", **json.loads(content["1"]) | {"layers": [layer] * 24})
    policy = json.dumps({"default": [{"type": "sigstoreSigned", "keyPath": f"{scene.disk}/signer.pub"}]})
    for is_mirrored in False, True, True:
        job = Job(scene, is_mirrored, policy)
        (job.settings / "registries.d/own.yaml").write_text(f"docker:\n  {OTHER}:\n    use-sigstore-attachments: true\n")
        if is_mirrored:
            (job.settings / "registries.d/chunkd.yaml").write_text(examples("Podman, Buildah and skopeo")[2])
        job(f"podman pull {signed.reference}")
        assert "signature" in job(f"! podman pull -q {unsigned.reference} 2>&1")
    assert round(scene.other.sent[signed.layers[0].digest] / len(signed.layers[0].blob)) == 2, "the jobs have not used the service"


@pytest.mark.parametrize(("command", "architecture"), [
    ("skopeo copy docker://{} dir:copy", ""), ("podman pull {}", ""), ("podman pull --arch s390x {}", "s390x")])
def test_anonymous_limit(scene, command, architecture):
    """It ends before an index, or after it. The job has a login for the registry, but none for the service."""
    for allowance in range(3):
        repository = f"team/limited-{allowance}"
        content, entries = scene.other.content[repository], []
        for name in "", "s390x":
            image = scene.other.push(f"{repository}:only{name}", [Layer.of_files({"data": os.urandom(1000)})], name)
            platform = {key: json.loads(content[image.config])[key] for key in ("os", "architecture")}
            entries.append({"mediaType": OCI + "manifest.v1+json", "digest": image.manifest, "size": len(content[image.tag]),
                            "platform": platform})
        add_manifest(content, "1", mediaType=OCI + "index.v1+json", manifests=entries)
        for is_mirrored in False, True:
            scene.other.allowance = allowance
            scene.other.sent.clear()
            Job(scene, is_mirrored)(command.format(f"{OTHER}/{repository}:1"))
            assert scene.other.sent[entries[bool(architecture)]["digest"]], "the job has another platform's image"


def test_partial_pulls(scene):
    """A zstd:chunked image, and then a rebuild in which one of 40 files differs."""
    files, builder, content = {f"data/{n}": os.urandom(256 << 10) for n in range(40)}, Job(scene, False), scene.other.content["team/app"]
    for tag in "1", "2":
        files["data/17"] = os.urandom(256 << 10)
        (builder.home / "layer.tgz").write_bytes(Layer.of_files(files).blob)
        builder(f"podman import layer.tgz app:{tag}; podman push --compression-format zstd:chunked app:{tag} oci:{tag}")
        content |= {f"sha256:{path.name}": path.read_bytes() for path in (builder.home / tag / "blobs/sha256").iterdir()}
        content[tag] = content[json.loads((builder.home / tag / "index.json").read_text())["manifests"][0]["digest"]]

    def costs(is_mirrored):
        job, found = Job(scene, is_mirrored), []
        for tag in "1", "2":
            scene.other.sent.clear()
            job(f"podman pull {OTHER}/team/app:{tag}")
            found.append(scene.other.sent.total())
        root = Path(job(f"podman image mount {OTHER}/team/app:2").split()[-1])
        try:
            assert all((root / name).read_bytes() == data for name, data in files.items())
        finally:
            job("podman image unmount --all")
        return found

    plain, first, second = costs(False), costs(True), costs(True)
    assert plain[1] < plain[0] / 10, f"Podman does not pull partially: {plain}"
    assert first[0] < 1.1 * plain[0] and first[1] < 1.1 * plain[1], f"{first} bytes instead of {plain}"
    assert second[0] < plain[0] / 10, f"the first image is not cached: {second}"
    Job(scene, True)(f"podman pull {OTHER}/team/app:2")
    assert sum(costs(True)) < plain[1] / 10, "the ranges of a cached layer come from the registry"


def test_full_relay(scene):
    """Podman's retry goes to the registry."""
    image = scene.image(scene.other, "team/above-the-quota", 65)
    path = f"/v2/{OTHER.replace(':', '_')}/{image.repository}/blobs/{image.layers[0].digest}"
    with mirror_service.stalled((ADDRESS, 80), path, 64) as statuses:
        assert set(statuses) == {200}
        assert "503" in Job(scene, True)(f"podman pull {image.reference} 2>&1")


def test_service_as_a_prefix(scene):
    """Docker Hub's short names, and a list of tags with several pages."""
    for tag in range(5):
        scene.hub.push(f"library/tool:{tag}", [Layer.of_files({"data": b"a"})])
    job = Job(scene, False)
    for command in "list-tags --tls-verify=false docker://{} | jq .Tags", "inspect --raw --tls-verify=false docker://{}:1":
        found = {job("set -o pipefail; skopeo " + command.format(prefix + "tool"))
                 for prefix in ("", f"{SERVICE}:80/", f"{SERVICE}:80/{HUB}/")}
        assert len(found) == 1, found
    assert len(json.loads(job(f"skopeo list-tags --tls-verify=false docker://{SERVICE}:80/tool"))["Tags"]) == 5


def status(path, *prefix):
    return rig.run(*prefix, "curl", "-sm", "30", "-o", os.devnull, "-w", "%{http_code}", f"http://{SERVICE}/v2/{path}")


def test_other_hosts(scene):
    """A server on the node's loopback address is reached neither by its name, nor by a redirect, nor as a token server."""
    with Registry("127.0.0.1:5001", ("127.0.0.1", 5001), scene.context) as local:
        is_reached = threading.Event()
        local.verify_request = lambda *_: is_reached.set() or True
        local.push("redirected:1", scene.image(scene.other, "app").layers)
        scene.other.redirect = f"https://{local.host}"
        assert status("registry.example_5000/app/manifests/1") == "200"
        assert [status(path) for path in ("127.0.0.1_5001/redirected/manifests/1", "app/manifests/1?ns=127.0.0.1:5001")] == ["404"] * 2
        assert [status(f"registry.example_5000/{name}/manifests/1") for name in ("redirected", "realm")] == ["502"] * 2
        assert [status(f"{name}/tags/list") for name in ("127.0.0.1_5001/redirected", "registry.example_5000/redirected")] == ["404", "502"]
        assert not is_reached.is_set()


def test_only_local_clients(scene):
    """Two namespaces, of which one is behind the interface of the default route."""
    scene.image(scene.hub, "library/app")
    for name, network in (("pod", "10.98.1"), ("outside", "10.98.2")):
        scene.shell(f"""ip netns add {name}; ip link add {name} type veth peer eth0 netns {name}
            ip address add {network}.1/24 dev {name}; ip link set {name} up
            ip -n {name} address add {network}.2/24 dev eth0; ip -n {name} link set eth0 up
            ip -n {name} route add default via {network}.1""")
        scene.callback(subprocess.run, ["ip", "netns", "delete", name], check=False)
    rig.run("ip", "route", "add", "default", "via", "10.98.2.2")
    found = [status("library/app/manifests/1", "nsenter", f"--net=/run/netns/{name}") for name in ("pod", "outside")]
    assert found == ["200", "403"], found
