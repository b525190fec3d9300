"""Pulls while the registry is unavailable, with `cluster.tagFallback`: who gets an image, and who must not."""

import contextlib
import dataclasses
import hashlib
import itertools
import json
import os
import signal
import subprocess
import threading
import time

import harness
import pytest
import rig
from rig.fleet import Fleet
from rig.memory_registry import LOGIN, OCI, Handler, Layer, MemoryRegistry, busybox, digest

NUMBERS = itertools.count(1)


class Faults(Handler):
    def do_GET(self):
        if self.server.silence:
            self.server.silence.wait(120)
            self.close_connection = True
        elif self.server.status:
            self.respond(self.server.status, {})
        else:
            super().do_GET()

    do_HEAD = do_GET

    def is_authorized(self, repository):
        if self.target()[1] == "blobs" and repository in self.server.manifests_only:
            return False
        return repository not in self.server.closed and super().is_authorized(repository)


class Registry(MemoryRegistry):
    def __init__(self):
        self.status, self.silence, self.closed, self.manifests_only = 0, None, set(), set()
        super().__init__(Faults)

    @contextlib.contextmanager
    def failing(self, status):
        """Without a status, it never responds."""
        self.status, self.silence = status, None if status else threading.Event()
        try:
            yield
        finally:
            silence, self.status, self.silence = self.silence, 0, None
            if silence:
                silence.set()

    def image(self, repository, *bases):
        """A new tag for an image index, with a large and a small layer of its own."""
        number = next(NUMBERS)
        own = [Layer.of_files({f"large-{number}": os.urandom(300_000), "busybox": busybox()}), Layer.of_files({"name": b"%d" % number})]
        image = self.push(f"{repository}:{number}", [*bases, *own])
        content = self.content[repository]
        platform = {key: json.loads(content[image.config])[key] for key in ("os", "architecture")}
        entry = {"mediaType": OCI + "manifest.v1+json", "digest": image.manifest, "size": len(content[image.manifest]),
                 "platform": platform}
        index = json.dumps({"schemaVersion": 2, "mediaType": OCI + "index.v1+json", "manifests": [entry]}).encode()
        content |= {image.tag: index, digest(index): index}
        return image

    def by_digest(self, image):
        return dataclasses.replace(image, reference=f"{self.host}/{image.repository}@{digest(self.content[image.repository][image.tag])}")


@pytest.fixture(scope="module")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 4) as directory:
        yield directory


@pytest.fixture(scope="module")
def registry():
    with Registry() as started:
        yield started


@pytest.fixture(scope="module")
def shared(disk, registry):
    with harness.Shared() as found:
        yield found


@pytest.fixture(params=["snapshotter", pytest.param("mirror-only", marks=pytest.mark.long)])
def fleet(request, shared, disk, registry):
    """Two nodes. With the snapshotter, the setting is off at first."""
    @contextlib.contextmanager
    def create():
        with Fleet(disk / f"fleet-{shared.count}", [registry]) as started:
            started.is_mirror_only = request.param == "mirror-only"
            started.cluster_settings = {"tagFallback": "1h"} if started.is_mirror_only else {}
            for _ in range(2):
                started.add(mirror_only=started.is_mirror_only)
            yield started

    with shared.use(request, create, request.param) as found:
        set_fallback(found, "1h" if found.is_mirror_only else "0")
        yield found


def set_fallback(fleet, value):
    """By a reload."""
    for node in fleet.nodes:
        if node.settings["cluster"].get("tagFallback", "0") != value:
            node.settings["cluster"]["tagFallback"] = value
            node.config.write_text(json.dumps(node.settings))
            reloads = node.log("chunkd").count("configuration reloaded")
            os.kill(node.processes["chunkd"].pid, signal.SIGHUP)
            rig.until(30, "the agent reloads", lambda: node.log("chunkd").count("configuration reloaded") > reloads)  # noqa: B023


def pull(node, image, password=LOGIN["password"]):
    """The image's ID, or None if the pull fails."""
    login = {"auth": LOGIN | {"password": password}} if password else {}
    try:
        return node.containerd.cri("Image", "PullImage", image={"image": image.reference}, **login).image_ref
    except rig.Failed:
        return None


def check_starts(node, image, password=LOGIN["password"]):
    assert pull(node, image, password) == image.config, f"{node.name} cannot pull {image.reference}"
    with node.containerd.container(image) as container:
        assert (container.root / "name").read_text() == image.tag
        assert len((container.root / f"large-{image.tag}").read_bytes()) == 300_000


def seed(node, *images, password=LOGIN["password"]):
    """Pulls images, and waits until the node has written their records."""
    for image in images:
        check_starts(node, image, password)
    # The last pass of the recorder comes 3.3 s after a pull, and leaves no trace if it has nothing to add.
    time.sleep(4 if node.fleet.is_mirror_only else 1)


def test_eight_cases(fleet, registry):
    first, second = fleet.nodes
    cases = [(registry.image(name), registry.image(name), password) for name, password in (("open", None), ("private/app", "secret"))]
    seed(first, *(image for case in cases for image in case[:2]))
    agents = [node.processes["chunkd"].pid for node in fleet.nodes]
    with registry.down():
        if not fleet.is_mirror_only:
            assert [pull(second, tagged, password) for tagged, _, password in cases] == [None, None]
            set_fallback(fleet, "1h")
        for tagged, pinned, password in cases:
            with first.containerd.container(tagged):
                check_starts(first, tagged, password)
            if password:
                for wrong, node, image in itertools.product((None, "wrong"), fleet.nodes, (tagged, registry.by_digest(pinned))):
                    assert pull(node, image, wrong) is None, (wrong, node.name, image.reference)
            check_starts(second, tagged, password)
            check_starts(second, registry.by_digest(pinned), password)
    assert agents == [node.processes["chunkd"].pid for node in fleet.nodes]
    assert not any(b"private/app" in path.read_bytes() for path in (first.state / "agent/manifests").iterdir())


def test_refusals_withdraw(fleet, registry):
    """The node that was refused then loses its records, as if it had vanished."""
    first, second = fleet.nodes
    revoked, sibling = (registry.image(name) for name in [f"private/revoked-{next(NUMBERS)}"] * 2)
    deleted, kept = (registry.image("private/deleted") for _ in range(2))
    hidden, removed = registry.image(f"hidden-{next(NUMBERS)}"), registry.image("open")
    seed(first, revoked, sibling, deleted, kept, hidden, removed)
    registry.passwords[revoked.repository] = "new"
    registry.closed.add(hidden.repository)
    for image in (deleted, removed):
        del registry.content[image.repository][image.tag]
    assert [pull(second, image) for image in (hidden, revoked, deleted, removed)] == [None] * 4
    rig.run("find", second.state / "agent/manifests", "-type", "f", "-delete")
    fleet.restart(second)
    set_fallback(fleet, "1h")
    with registry.failing(503):
        for node, image in itertools.product(fleet.nodes, (revoked, registry.by_digest(sibling), deleted, hidden, removed)):
            assert pull(node, image) is None, (node.name, image.reference)
        assert pull(second, registry.by_digest(hidden), None) is None
        check_starts(second, kept)


@pytest.mark.long
def test_refusal_while_the_holder_is_away(fleet, registry):
    first, second = fleet.nodes
    image = registry.image(f"private/away-{next(NUMBERS)}")
    seed(first, image)
    first.processes.pop("chunkd").stop()
    registry.passwords[image.repository] = "new"
    assert pull(second, image) is None
    first.start("chunkd")
    fleet.restart(second)
    set_fallback(fleet, "1h")
    with registry.down():
        assert [pull(node, image) for node in fleet.nodes] == [None, None]
    del registry.passwords[image.repository]
    # Times have whole seconds, and a refusal wins a tie.
    time.sleep(1)
    seed(first, image)
    with registry.down():
        check_starts(second, image)


@pytest.mark.long
@pytest.mark.parametrize("status", [429, 500, None])
def test_kinds_of_outage(fleet, registry, status):
    first, second = fleet.nodes
    images = [registry.image(name) for name in ("open", "private/app")]
    seed(first, *images)
    set_fallback(fleet, "1h")
    with registry.failing(status):
        for image in images:
            check_starts(second, image)


@pytest.mark.long
def test_no_outage(fleet, registry):
    first, second = fleet.nodes
    image = registry.image("private/app")
    seed(first, image)
    set_fallback(fleet, "1h")
    for status in (400, 410):
        with registry.failing(status):
            assert pull(second, image) is None, status


@pytest.mark.long
def test_limit_of_time(fleet, registry):
    first, second = fleet.nodes
    old, renewed = (registry.image("private/app") for _ in range(2))
    seed(first, old, renewed)
    time.sleep(15)
    assert pull(first, renewed)
    set_fallback(fleet, "14s")
    with registry.down():
        check_starts(second, renewed)
        assert [pull(second, image) for image in (old, registry.by_digest(old))] == [None, None]


@pytest.mark.long
def test_moved_tag(fleet, registry):
    first, second = fleet.nodes
    old, new = (registry.image("private/moved") for _ in range(2))
    seed(first, old)
    registry.content[old.repository][old.tag] = registry.content[new.repository][new.tag]
    assert pull(second, old) == new.config
    seed(second, new)
    set_fallback(fleet, "1h")
    with registry.down():
        assert pull(first, old) == new.config


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["private/", ""])
def test_base_from_another_repository_and_restarts(fleet, registry, prefix):
    first, second = fleet.nodes
    base = registry.image(f"{prefix}base")
    image = registry.image(f"{prefix}app", *base.layers)
    seed(first, base, image)
    fleet.restart(first, second)
    set_fallback(fleet, "1h")
    with registry.down():
        check_starts(second, image)


@pytest.mark.long
def test_new_password_for_an_image_that_the_node_has(fleet, registry):
    first, second = fleet.nodes
    image = registry.image(f"private/rotated-{next(NUMBERS)}")
    set_fallback(fleet, "1h")
    seed(first, image)
    registry.passwords[image.repository] = "new"
    seed(first, image, password="new")
    # As in `seed`.
    time.sleep(4)
    with registry.down():
        check_starts(second, image, "new")


@pytest.mark.long
@pytest.mark.parametrize("fleet", ["snapshotter"], indirect=True)
def test_native_image(fleet, registry):
    first, second = fleet.nodes
    source = registry.image("open")
    first.control("image", "build", source.reference, f"{registry.host}/native:{source.tag}", "--plain-http")
    content = registry.content["private/native"] = registry.content.pop("native")
    manifest = json.loads(content[source.tag])["manifests"][0]["digest"]
    image = dataclasses.replace(source, reference=f"{registry.host}/private/native:{source.tag}", repository="private/native",
                                manifest=manifest, config=json.loads(content[manifest])["config"]["digest"])
    seed(first, image)
    set_fallback(fleet, "1h")
    with registry.down():
        check_starts(second, image)


@pytest.mark.long
def test_login_for_manifests_only(fleet, registry):
    first, second = fleet.nodes
    image = registry.image(f"private/listed-{next(NUMBERS)}")
    set_fallback(fleet, "1h")
    seed(first, image)
    registry.passwords[image.repository] = "reader"
    registry.manifests_only.add(image.repository)
    # containerd gives any login the image that it has.
    seed(first, image, password="reader")
    time.sleep(4)
    with registry.down():
        assert pull(second, image, "reader") is None


def plant(forger, records):
    """Makes a member serve these public records."""
    for subject, body in records.items():
        path = forger.state / "agent/manifests" / hashlib.sha256(f"chunkd public manifest 2\0{subject}".encode()).hexdigest()
        path.write_bytes(f"{int(time.time()) + 60} {subject}\n".encode() + body)
    forger.fleet.restart(forger)


@contextlib.contextmanager
def declared_public(fleet, registry, image):
    """A member that knows a private image's manifest and config claims that it is public. Yields the member and that name."""
    pinned = dataclasses.replace(image, reference=f"{registry.host}/{image.repository}@{image.manifest}")
    forger = fleet.add(mirror_only=fleet.is_mirror_only)
    try:
        plant(forger, {pinned.reference: registry.content[image.repository][image.manifest]})
        yield forger, pinned
    finally:
        fleet.remove(forger)


def from_mirror(node, image, kind, name, password=None):
    """The body of a response, or None if the mirror refuses."""
    login = ["--user", f"{LOGIN['username']}:{password}"] if password else []
    url = f"http://{node.settings['mirror']['listen']}/v2/{image.repository}/{kind}/{name}?ns={image.reference.partition('/')[0]}"
    result = subprocess.run(["curl", "-fsm", "90", "--noproxy", "*", *login, url], stdout=subprocess.PIPE, check=False)
    return None if result.returncode else result.stdout


def forget(node, *patterns):
    """As after an upgrade, or after many other pulls."""
    node.processes.pop("chunkd").stop()
    for pattern in patterns:
        for path in (node.state / "agent").glob(pattern):
            path.unlink()
    node.start("chunkd")
    node.fleet.await_members()


@pytest.mark.long
@pytest.mark.parametrize("knows_verdict", [True, False])
def test_forged_public_record_opens_no_stored_layer(fleet, registry, knows_verdict):
    node = fleet.nodes[0]
    image = registry.image(f"private/stored-{next(NUMBERS)}")
    assert from_mirror(node, image, "manifests", image.manifest, LOGIN["password"])
    for layer in image.layers:
        assert from_mirror(node, image, "blobs", layer.digest, LOGIN["password"]) == layer.blob
    assert from_mirror(node, image, "blobs", image.config, LOGIN["password"])
    forget(node, "manifests/*", *([] if knows_verdict else ["visibility.*"]))
    with declared_public(fleet, registry, image) as (forger, pinned), registry.down():
        is_answered = from_mirror(node, image, "manifests", image.manifest) is not None
        leaked = {(asked.name, layer.digest) for asked in (node, forger) for layer in image.layers
                  if from_mirror(asked, image, "manifests", image.manifest) and from_mirror(asked, image, "blobs", layer.digest)}
        assert not leaked
        assert is_answered != knows_verdict
        assert [pull(asked, pinned, None) for asked in (node, forger)] == [None, None]


@pytest.mark.long
@pytest.mark.parametrize("fleet", ["snapshotter"], indirect=True)
def test_forged_public_record_ends_with_the_outage(fleet, registry):
    """The node later gets the image for a volume, whose request does not pass through the mirror."""
    node = fleet.nodes[0]
    image = registry.image(f"private/later-{next(NUMBERS)}")
    with declared_public(fleet, registry, image) as (forger, pinned):
        with registry.down():
            assert from_mirror(node, image, "manifests", image.manifest)
        request = json.dumps({"reference": pinned.reference, "credentials": LOGIN})
        post = ["curl", "-sSm", "60", "--unix-socket", node.sockets / "control.sock", "--json", request, "http://chunkd/v1/volumes"]
        # The circuit breaker closes meanwhile.
        rig.until(120, "the volume is mounted", lambda: "mountPath" in rig.run(*post))
        with registry.down():
            assert pull(forger, pinned, None) is None
        assert image.repository not in forger.text("images", "--cluster")


@pytest.mark.long
def test_forged_public_record_of_a_private_tag(fleet, registry):
    """A member claims that the tag is public. Pods get the true image, or none."""
    first, second = fleet.nodes
    image, unpulled = (registry.image("private/forged") for _ in range(2))
    seed(first, image)
    forger = fleet.add(mirror_only=fleet.is_mirror_only)
    try:
        evil = registry.image("open")
        seed(forger, evil)
        content = registry.content[evil.repository]
        unknown = registry.image("never-pulled")
        records = {victim.reference: evil.manifest.encode() for victim in (image, unpulled, unknown)}
        records |= {f"{registry.host}/{victim.repository}@{evil.manifest}": content[evil.manifest] for victim in (image, unknown)}
        plant(forger, records)
        assert pull(second, evil) == evil.config
        set_fallback(fleet, "1h")
        with registry.down():
            assert pull(second, unknown) == evil.config, "the forged records are not used even for a public tag"
            assert pull(second, image) == image.config
            assert pull(second, unpulled) is None
            assert pull(second, unpulled, "rotated") is None
    finally:
        fleet.remove(forger)
