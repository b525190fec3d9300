"""Docker's setup, use and undo; exports of lazy images; and Podman behind the mirror."""

import json
import os
import re
import shutil
import subprocess
import time
from pathlib import Path

import pytest
import rig

from . import host
from .host import CHUNKD, CONTAINERD, DAEMON, MIRROR, PRIVATE, PUBLIC, UNITS, docker, fails, publish, succeeds, systemctl

SETUP, UNDO = ("chunkctl", "docker", "setup"), ("chunkctl", "docker", "undo")
SNAPSHOTTER, MIRRORING = "snapshotter.enabled: true\n", 'mirror.enabled: true\nmirror.registries: "*"\n'
START = time.monotonic()
pytestmark = pytest.mark.isolated(host.BOOT)


def step(text):
    print(f"[{time.monotonic() - START:3.0f}s] {text}")


def driver():
    return docker("info", "--format", "{{.Driver}}")


def doctor():
    return {check["name"]: check for check in json.loads(host.attempt("chunkctl", "doctor", "-o", "json").stdout)["checks"]}


def pull_lazily(image, root="/var/lib/containerd"):
    docker("pull", image.name)
    assert image.stored(root) == 0 and image.sent() < image.size / 10, (image.stored(root), image.sent())


def save(image, name=None):
    docker("save", "-o", "/t/saved.tar", name or image.name)
    image.check_archive("/t/saved.tar")


def docker_with_data():
    """Returns a check that Docker has its image, its container and its files as before."""
    host.new_docker()
    old = publish(f"{PUBLIC}/old:1", 1000)
    docker("run", "--name", "old", "--network", "none", old.name, "/busybox", "touch", "/kept")
    files = host.configuration()

    def check():
        assert driver() == "overlay2" and docker("images", "-q", old.name) and "/kept" in docker("diff", "old")
        assert host.configuration() == files, host.configuration().items() ^ files.items()

    return check


def test_daily_use():
    is_as_before = docker_with_data()
    step("a dry run, and a setup without --yes, only warn")
    assert re.search("daemon.json.*storage-driver.*no longer show 1 image and 1 container", succeeds(*SETUP, "--dry-run"), re.DOTALL)
    fails("no longer show 1 image and 1 container.*--yes", *SETUP)
    is_as_before()

    step("the setup keeps the rest of daemon.json")
    succeeds(*SETUP, "--yes")
    assert driver() == "chunkd" and json.loads(f"{{{host.NO_NETWORK}}}").items() <= json.loads(DAEMON.read_text()).items()
    assert "already" in succeeds(*SETUP)
    checks = doctor()
    assert "uses chunkd" in checks["docker"]["found"] and "containerd" not in checks, checks
    fails("docker undo first", "/usr/share/chunkd/setup", "uninstall")

    step("a pull is lazy, and save has the layers until the image is removed")
    app = publish(f"{PUBLIC}/app:1", is_multiplatform=True)
    pull_lazily(app)
    app.check_run()
    assert app.stored() == 0
    save(app)
    docker("rmi", app.name)
    assert app.stored() == 0

    step("without the registry a tag succeeds and save fails, and a push under another name has the layers")
    docker("pull", app.name)
    systemctl("stop", "public")
    docker("tag", app.name, f"{PRIVATE}/copy:1")
    docker("rmi", app.name)
    fails("cannot download layer", "docker", "save", "-o", "/t/none.tar", f"{PRIVATE}/copy:1")
    assert not os.path.exists("/t/none.tar")
    host.start_registries()
    succeeds("docker", "login", "-u", "user", "--password-stdin", PRIVATE, input="secret")
    docker("push", f"{PRIVATE}/copy:1")
    succeeds("skopeo", "copy", "--insecure-policy", "--src-tls-verify=false", f"docker://{PRIVATE}/copy:1", "oci-archive:/t/copy.tar")
    app.check_archive("/t/copy.tar")

    step("the undo brings back the old image and container")
    fails("no longer show 1 image", *UNDO)
    docker("rmi", f"{PRIVATE}/copy:1")
    succeeds(*UNDO)
    is_as_before()


def local_names(images, pull):
    """Builds on each way to name an image locally. Returns what containers of the results read."""

    def build(base, name, builder="1"):
        host.write(Path("/t/context/Dockerfile"), f'FROM {base}\nRUN ["/busybox", "touch", "/built-{builder}"]\n')
        succeeds("docker", "build", "--network", "none", "-t", name, "/t/context", env={**os.environ, "DOCKER_BUILDKIT": builder})

    def commit(image, *name):
        docker("run", "--name", "changed", "--network", "none", image.name, "/busybox", "touch", "/committed")
        committed = docker("commit", "changed", *name)
        docker("rm", "changed")
        return committed

    # No registry has these names, but none is on another host.
    ways = {
        f"{PUBLIC}/local/tagged:ci": lambda image, name: docker("tag", image.name, name),
        f"{PUBLIC}/local/committed": commit,
        f"{PUBLIC}/local/by-id:1": lambda image, name: docker("tag", commit(image), name),
        f"{PUBLIC}/local/classic": lambda image, name: build(image.name, name, builder="0"),
        f"{PUBLIC}/named:current": lambda image, name: docker("tag", image.name, name),
    }
    found = {}
    for image, (name, give) in zip(images, ways.items(), strict=True):
        pull(image)
        give(image, name)
        if name.startswith(f"{PUBLIC}/named:") and driver() == "chunkd":
            assert image.stored() == 0, "a tag in the same repository downloaded the layers"
        build(name, f"{PUBLIC}/local/built")
        script = "/busybox sha256sum /data /unique /built-*; /busybox ls /"
        found[name] = docker("run", "--rm", "--network", "none", f"{PUBLIC}/local/built", "/busybox", "sh", "-c", script)
        assert image.data.partition(":")[2] in found[name]
    return found


def settings(image):
    found = json.loads(docker("image", "inspect", image.name))[0]
    return [found.get(key) for key in ("Architecture", "Os", "Created", "Config", "RootFS")]


def test_as_without_chunkd():
    """The same commands on Docker with the containerd image store and overlayfs, and then with chunkd."""
    store = ',\n\t"features": {"containerd-snapshotter": true}'
    inspected, *images = (publish(f"{PUBLIC}/named:{number}") for number in range(6))
    step("builds from local names, and an inspection, without chunkd")
    host.new_docker(more=store)
    built = local_names(images, lambda image: docker("pull", image.name))
    docker("pull", inspected.name)
    expected = settings(inspected)

    step("the builds give the same files with chunkd")
    host.new_docker(more=store)
    said = succeeds(*SETUP)
    os.truncate("/t/access", 0)
    assert local_names(images, pull_lazily) == built

    step("the setup and doctor warn if and only if the inspection differs, and the manual's command repairs it")
    pull_lazily(inspected)
    differs, check = settings(inspected) != expected, doctor()["docker"]
    assert ("29.1.2" in said) == ("29.1.2" in check.get("advice", "")) == differs, (said, check)
    assert check["status"] == ("warn" if differs else "ok"), check
    command = re.search("^chunkctl layers fetch .*", Path("/source/docs/install/docker.md").read_text(), re.MULTILINE)[0]
    succeeds(*command.replace("IMAGE", inspected.name).split())
    assert settings(inspected) == expected
    succeeds(*UNDO, "--yes")


@pytest.mark.long
def test_upgrade():
    step("the setup of release 0.6.0 lacks lazy-pull, which Docker needs from 29.9 on")
    host.new_docker()
    files, record = host.configuration(), Path("/etc/chunkd/docker-setup.json")
    succeeds(*SETUP)
    current, plan = DAEMON.read_text(), json.loads(record.read_text())
    plan["changes"][-1]["after"], count = re.subn(r',\s*"lazy-pull" : true', "", current)
    assert count == 1, current
    DAEMON.write_text(plan["changes"][-1]["after"])
    record.write_text(json.dumps(plan))
    systemctl("restart", "docker")
    before = publish(f"{PUBLIC}/before:1")
    docker("run", "-d", "--name", "running", "--network", "none", before.name, "/busybox", "sleep", "1000")
    check = doctor()["docker"]
    assert ("not lazy" in check["found"]) == (before.stored() > 0), (check, before.stored())

    step("after the upgrade pulls are lazy, without a restart of Docker")
    pid = systemctl("show", "-P", "MainPID", "docker")
    succeeds("/usr/share/chunkd/setup", "install")
    rig.until(60, "Docker reloads", lambda: "Reloaded configuration" in succeeds("journalctl", "-u", "docker"))
    rig.until(60, "chunkd answers", lambda: '"gateConnected" : true' in host.attempt("chunkctl", "stat", "-o", "json").stdout)
    assert DAEMON.read_text() == current and "not lazy" not in doctor()["docker"]["found"]
    pull_lazily(publish(f"{PUBLIC}/after:1"))
    assert systemctl("show", "-P", "MainPID", "docker") == pid and docker("ps", "-q")

    step("the undo restores the files exactly")
    docker("rm", "-f", "running")
    succeeds(*UNDO, "--yes")
    assert host.configuration() == files


@pytest.mark.long
def test_failures():
    def restart_with(setting):
        host.write(extra, f"[Service]\n{setting}\n")
        for command in (["daemon-reload"], ["reset-failed"], ["restart", "docker"]):
            systemctl(*command)

    extra = UNITS / "docker.service.d/test.conf"
    is_as_before = docker_with_data()
    step("running containers, and flags that conflict with daemon.json, stop the setup")
    docker("run", "-d", "--name", "running", "--network", "none", f"{PUBLIC}/old:1", "/busybox", "sleep", "999")
    fails("running containers", *SETUP, "--yes")
    docker("rm", "-f", "running")
    restart_with("ExecStart=\nExecStart=/usr/sbin/dockerd -H fd:// --storage-driver overlay2")
    pid = systemctl("show", "-P", "MainPID", "docker")
    fails("would not start.*storage-driver", *SETUP, "--yes")
    assert systemctl("show", "-P", "MainPID", "docker") == pid

    for setting, message in (("ExecStartPre=sh -c '! grep chunkd /etc/docker/daemon.json'", "restart docker` failed"),
                             ("Environment=DOCKER_DRIVER=overlay2", "(ignores|failed)")):
        step(f"the setup changes everything back after {setting}")
        restart_with(setting)
        fails(f"{message}.*changed back", *SETUP, "--yes")
        shutil.rmtree(extra.parent)
        is_as_before()

    for path in (Path("/etc/chunkd/docker-setup.json"), UNITS / "docker.service.d/chunkd.conf"):
        step(f"the undo follows a setup that was killed after {path.name}")
        with subprocess.Popen([*SETUP, "--yes"], stderr=subprocess.DEVNULL) as setup:
            rig.until(60, "the setup writes", path.exists)
            setup.kill()
        # A kill during a write leaves such a file.
        (UNITS / ".chunkd-1f.new").write_text("[Unit]")
        fails("undo first", *SETUP, "--yes")
        succeeds(*UNDO, "--yes")
        is_as_before()

    step("corrupt layers are refused, and the plugin survives a kill")
    succeeds(*SETUP, "--yes")
    app = publish(f"{PUBLIC}/corrupt:1", 40 << 20)
    pull_lazily(app)
    good = app.registry_file().read_bytes()
    app.registry_file().write_bytes(good[::-1])
    fails("corrupt data", "docker", "save", "-o", "/t/none.tar", app.name)
    assert app.stored() == 1 and "chunkd" not in succeeds("ctr", "-n", "moby", "content", "active")
    app.registry_file().write_bytes(good)
    systemctl("kill", "-s", "STOP", "public")
    with subprocess.Popen(["docker", "save", "-o", "/t/none.tar", app.name], stderr=subprocess.PIPE, text=True) as saving:
        rig.until(60, "the plugin downloads", lambda: ":5000" in rig.run("ss", "-Htp", "state", "established")
                  and "chunkd" in "".join(line for line in rig.run("ss", "-Hxp").splitlines() if "plugins/" in line))
        systemctl("kill", "-s", "KILL", "chunkd-docker")
        assert "try again" in saving.communicate(timeout=100)[1]
    systemctl("kill", "-s", "CONT", "public")
    save(app, docker("images", "-q", app.name))

    step("a commit and a build have their base's layers")
    base = publish(f"{PUBLIC}/base:1")
    pull_lazily(base)
    docker("run", "--name", "new", "--network", "none", base.name, "/busybox", "touch", "/new")
    docker("commit", "new", "committed")
    save(base, "committed")
    base = publish(f"{PUBLIC}/base:2")
    pull_lazily(base)
    host.write(Path("/t/context/Dockerfile"), f"FROM {base.name}\nCOPY Dockerfile /\n")
    docker("build", "-t", "built", "/t/context")
    save(base, "built")

    step("a private image is a full pull without chunkd's credentials, and lazy with them")
    succeeds("docker", "login", "-u", "user", "--password-stdin", PRIVATE, input="secret")
    secret = publish(f"{PRIVATE}/secret:1")
    docker("pull", secret.name)
    secret.check_run()
    assert secret.stored() == 2
    succeeds("install", "-D", "-o", "chunkd", "-m", "600", "/root/.docker/config.json", f"/etc/chunkd/registries/{PRIVATE}/auth.json")
    secret = publish(f"{PRIVATE}/secret:2")
    pull_lazily(secret)
    secret.check_run()
    docker("logout", PRIVATE)
    save(secret)
    shutil.rmtree("/etc/chunkd/registries")

    step("output still streams")
    docker("run", "-d", "--name", "running", "--network", "none", app.name, "/busybox", "sh", "-c", "echo first; /busybox sleep 999")
    for command in (("logs", "--follow", "running"), ("events", "--since", "1h")):
        with subprocess.Popen(["timeout", "60", "docker", *command], stdout=subprocess.PIPE) as stream:
            assert stream.stdout.readline() and stream.poll() is None
            stream.terminate()
    assert succeeds("docker", "exec", "-i", "running", "/busybox", "cat", input="echoed") == "echoed"
    fails("running containers", *UNDO, "--yes")
    docker("rm", "-f", "running")

    step("Docker starts chunkd's units, as at boot")
    systemctl("stop", "docker.socket", "docker", "containerd", "chunkd-docker", "chunkd", "chunksnap")
    systemctl("start", "docker")
    app.check_run()

    step("the undo keeps later edits, and works while Docker is down")
    DAEMON.write_text(DAEMON.read_text().replace("{", '{"debug": false,', 1))
    systemctl("stop", "docker.socket", "docker")
    succeeds(*UNDO, "--yes")
    assert json.loads(DAEMON.read_text()) == json.loads(f'{{"debug": false, {host.NO_NETWORK}}}')
    DAEMON.write_text(f"{{\n{host.NO_NETWORK}\n}}\n")
    is_as_before()


@pytest.mark.long
def test_own_containerd():
    step("dockerd runs its own containerd, and keeps its images there")
    unit = (UNITS / "docker.service").read_text()
    (UNITS / "docker.service").write_text(re.sub(r" ?(containerd.service|--containerd=\S+)", "", unit))
    systemctl("daemon-reload")
    host.new_docker("1.7", ',\n\t"features": {"containerd-snapshotter": true}')
    root = "/var/lib/docker/containerd/daemon"
    old = publish(f"{PUBLIC}/old:2", 1000)
    docker("pull", old.name)
    assert old.stored(root) == 2
    # Later releases of containerd load this file by default, but not dockerd's own.
    host.write(CONTAINERD.with_name("conf.d") / "other.toml", 'version = 2\nroot = "/t/other"\n')
    files = host.configuration()
    succeeds(*SETUP)
    assert driver() == "chunkd" and CONTAINERD.read_bytes() == files[CONTAINERD]
    old.check_run()
    app = publish(f"{PUBLIC}/own:1")
    pull_lazily(app, root)
    systemctl("restart", "docker")
    app.check_run()

    step("after the undo, a lazily pulled image works on overlayfs")
    succeeds(*UNDO)
    assert driver() == "overlayfs" and host.configuration() == files
    app.check_run()
    save(app)
    shutil.rmtree(CONTAINERD.with_name("conf.d"))
    (UNITS / "docker.service").write_text(unit)
    systemctl("daemon-reload")


def cri(method, image):
    def field(data):
        return b"\n" + bytes([len(data)]) + data

    message = field(field(image.name.encode()))
    head = rig.run("curl", "-s", "--http2-prior-knowledge", "--unix-socket", "/run/containerd/containerd.sock", "-o", os.devnull, "-D", "-",
                   "-H", "content-type: application/grpc", "-H", "te: trailers", "--data-binary", "@-",
                   f"http://containerd/runtime.v1.ImageService/{method}", input=b"\0" + len(message).to_bytes(4, "big") + message)
    assert "grpc-status: 0" in head, head


@pytest.mark.long
@pytest.mark.isolated(host.BOOT, "--clients")
def test_exports():
    """A node of Kubernetes, with `discard_unpacked_layers`."""
    ctr, fetch = ("ctr", "-n", "k8s.io"), ("chunkctl", "layers", "fetch")

    def collect_garbage():
        succeeds(*ctr, "leases", "create", "--id", "once")
        succeeds(*ctr, "leases", "delete", "--sync", "once")

    for version, schema, plugin, table in (("1.7", 2, "grpc.v1.cri", ".containerd"), ("2.1", 3, "cri.v1.images", "")):
        step(f"containerd {version}: an export has the layers until the image is removed")
        # containerd 2 migrates the snapshotter of an older file only if the file has runtimes.
        runtimes = 'runtimes.runc.runtime_type = "io.containerd.runc.v2"' if schema == 2 else ""
        host.new_containerd(version, f'''version = {schema}
[plugins."io.containerd.{plugin}"{table}]
snapshotter = "chunkd"
disable_snapshot_annotations = false
discard_unpacked_layers = true
{runtimes}
[plugins."io.containerd.{plugin}".registry.configs."{PRIVATE}".auth]
username = "user"
password = "secret"
[proxy_plugins.chunkd]
type = "snapshot"
address = "/run/chunkd/snapshotter.sock"
''')
        host.configure(SNAPSHOTTER + MIRRORING)
        systemctl("start", "containerd")
        app = publish(f"{PUBLIC}/node:{version}", is_multiplatform=True)
        rig.until(60, "the CRI is ready", lambda: "cri" in host.attempt(*ctr, "plugins", "list").stdout)
        cri("PullImage", app)
        assert app.stored() == 0 and app.sent() < app.size / 10
        fails("not found", *ctr, "images", "export", "/t/export.tar", app.name)
        fails("no image", *fetch, "nothing")
        succeeds(*fetch, app.name)
        collect_garbage()
        # Without --local, ctr 2 sometimes closes the file before the end of the stream, also without chunkd.
        succeeds(*ctr, "images", "export", "--local", "/t/export.tar", app.name)
        app.check_archive("/t/export.tar")
        assert "downloading" not in succeeds(*fetch, "--all")
        cri("RemoveImage", app)
        collect_garbage()
        assert app.stored() == 0

    step("the layers come from the mirror, and Trivy reads them")
    cri("PullImage", app)
    sent = app.sent()
    succeeds(*fetch, "--all")
    assert app.stored() == 2 and app.sent() == sent
    scan = ("trivy", "image", "--format", "cyclonedx", "--offline-scan", "--skip-version-check", "--disable-telemetry",
            "--cache-backend", "memory", "--image-src")
    assert "marker-package" in succeeds(*scan, "containerd", app.name, env={**os.environ, "CONTAINERD_NAMESPACE": "k8s.io"})

    step("a private image needs credentials: a file, or the kubelet's provider")
    first, second = publish(f"{PRIVATE}/node:1"), publish(f"{PRIVATE}/node:2")
    for image in (first, second):
        cri("PullImage", image)
    collect_garbage()
    fails("cannot download layer", *fetch, first.name)
    succeeds(*fetch, first.name, "--authfile", "/t/auth.json")
    api = {"apiVersion": "credentialprovider.kubelet.k8s.io/v1"}
    answer = {**api, "kind": "CredentialProviderResponse", "cacheKeyType": "Image",
              "auth": {PRIVATE: {"username": "user", "password": "secret"}}}
    host.write(Path("/t/providers/stand-in"), f"#!/bin/sh\ncat >/dev/null\necho '{json.dumps(answer)}'\n")
    os.chmod("/t/providers/stand-in", 0o755)
    Path("/t/providers.json").write_text(json.dumps({
        "apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig",
        "providers": [{**api, "name": "stand-in", "matchImages": [PRIVATE], "defaultCacheDuration": "1m"}]}))
    CHUNKD.write_text(CHUNKD.read_text() + "credentials: {providerConfig: /t/providers.json, providerBinDir: /t/providers}\n")
    assert second.stored() == 0
    succeeds(*fetch, second.name)
    assert first.stored() == second.stored() == 2

    step("Trivy scans a lazily pulled image of Docker without any command")
    host.new_docker()
    succeeds(*SETUP)
    app = publish(f"{PUBLIC}/scanned:1")
    pull_lazily(app)
    assert "marker-package" in succeeds(*scan, "docker", app.name)
    docker("rmi", app.name)
    succeeds(*UNDO)


@pytest.mark.long
@pytest.mark.isolated(host.BOOT, "--clients")
def test_podman():
    page = Path("/source/docs/use/mirror.md").read_text()
    example = re.search(r"```toml\n(.*?)```", page, re.DOTALL)[1].split("\n\n")[-1]
    tables = [example.replace("registry.example", "127.0.0.1").replace("5000", port) for port in ("5000", "5001")]
    shutil.rmtree("/etc/containers", ignore_errors=True)
    host.write(Path("/etc/containers/registries.conf"), "".join(table.replace("]]\n", "]]\ninsecure = true\n", 1) for table in tables))
    host.write(Path("/etc/containers/policy.json"), '{"default": [{"type": "insecureAcceptAnything"}]}')
    os.environ.update(CONTAINERS_REGISTRIES_CONF="/etc/containers/registries.conf", REGISTRY_AUTH_FILE="/t/podman-auth.json")
    program = ("podman", "--root", "/t/podman", "--storage-driver", "vfs", "--cgroup-manager", "cgroupfs")
    copy = ("skopeo", "copy", "--src-tls-verify=false")

    def pull_twice(image):
        """The bytes that a pull by skopeo and one by Podman cost the registry, in copies."""
        succeeds(*copy, f"docker://{image.name}", "oci-archive:/t/copy.tar")
        image.check_archive("/t/copy.tar")
        succeeds(*program, "pull", "--signature-policy", "/etc/containers/policy.json", image.name)
        return image.sent() / image.size

    def status(path, *options):
        return succeeds("curl", "-s", "-o", os.devnull, "-w", "%{http_code}", *options, f"http://{MIRROR}/v2/{path}")

    step("skopeo and Podman share one download, and follow a tag that moves")
    host.configure(f'mirror: {{enabled: true, registries: ["{PUBLIC}", "{PRIVATE}"]}}')
    for is_multiplatform in (False, True):
        assert pull_twice(publish(f"{PUBLIC}/moving:1", is_multiplatform=is_multiplatform)) == 1
    fails("manifest unknown", *copy, f"docker://{PUBLIC}/moving:none", "dir:/t/none")

    step("a private image uses the mirror only with credentials for it")
    prefix = PRIVATE.replace(":", "_")
    succeeds(*program, "login", "-u", "user", "--password-stdin", PRIVATE, input="secret")
    assert pull_twice(publish(f"{PRIVATE}/secret:3")) == 2
    succeeds(*program, "login", "--tls-verify=false", "-u", "user", "--password-stdin", f"{MIRROR}/{prefix}", input="secret")
    secret = publish(f"{PRIVATE}/secret:4")
    assert pull_twice(secret) == 1
    for path in ("manifests/4", f"blobs/{secret.layers[1]}"):
        answers = [status(f"{prefix}/secret/{path}", *login) for login in ((), ("-u", ":"), ("-u", "user:wrong"), ("-u", host.LOGIN))]
        assert answers == ["401", "401", "404", "200"], answers
    assert status(f"{PUBLIC.replace(':', '_')}/moving/blobs/{secret.layers[1]}") == "404"

    step("neither an unlisted registry nor, by tag, the node's credentials are available")
    host.configure(f'mirror: {{enabled: true, registries: ["{PRIVATE}"], useNodeCredentials: true}}\ndockerConfig: /t/auth.json')
    assert status(f"{PUBLIC.replace(':', '_')}/moving/manifests/1") == "404"
    assert (status(f"{prefix}/secret/manifests/4"), status(f"{prefix}/secret/blobs/{secret.layers[1]}")) == ("401", "200")

    step("a pull succeeds when the mirror has no room")
    host.configure(MIRRORING + "mirror.quota: 64MiB")
    large = publish(f"{PUBLIC}/large:1", 65 << 20)
    assert 1.5 < pull_twice(large) < 2
    part = f"http://{MIRROR}/v2/{PUBLIC.replace(':', '_')}/large/blobs/{large.layers[1]}"
    succeeds("curl", "-sf", "-r", "1000000-", "--limit-rate", "40M", "-o", "/t/part", part)
    assert Path("/t/part").read_bytes() == large.registry_file().read_bytes()[1000000:]

    step("a pull succeeds while the agent is down")
    systemctl("stop", "chunkd")
    assert pull_twice(publish(f"{PUBLIC}/direct:1")) == 2
