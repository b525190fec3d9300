"""The saving agrees with a real registry's access log, of the same pulls with and without chunkd."""

import hashlib
import json
import random
import urllib.request

import pytest
import rig
from rig.fleet import Fleet
from rig.logged_registry import LoggedRegistry
from rig.memory_registry import Layer

from .scene import MEBIBYTE, equal

AGENT_POD = "agent-pod"


@pytest.fixture
def fleet(request, shared, disk, monkeypatch):
    shared.close()
    monkeypatch.setenv("POD_UID", AGENT_POD)
    with LoggedRegistry(disk / f"registry-{request.node.name}") as registry, Fleet(disk / request.node.name, [registry]) as found:
        yield found


def layer(generator, mebibytes):
    """Its file takes twice this size, so that uncompressed bytes would be noticed."""
    return Layer.of_files({f"data-{generator.random()}": generator.randbytes(mebibytes * MEBIBYTE).hex().encode()})


def versions(fleet, seed):
    generator = random.Random(seed)
    base = layer(generator, 8)
    return [fleet.registries[0].push(f"team/app:{number}", [base, layer(generator, 4)]) for number in (1, 2)]


def size(*layers):
    return sum(len(layer.blob) for layer in layers)


def is_near(found, expected):
    return abs(found - expected) <= 0.05 * expected


def plain_bytes(fleet, images):
    """What the registry sends to one containerd without chunkd."""
    registry, containerd = fleet.registries[0], fleet.without_chunkd()
    containerd.start()
    try:
        for image in (containerd.pause, *images):
            containerd.pull(image)
    finally:
        containerd.stop()
    return registry.logged_bytes()


def check_saving(fleet, earlier, plain):
    """`earlier` is the part of the log that is not chunkd's. The log and the cluster view both lag a little."""
    def check():
        saving, sent = fleet.nodes[0].control("stat", "--cluster")["saving"], fleet.registries[0].logged_bytes() - earlier
        if not (is_near(saving["sentBytes"], sent) and is_near(saving["plainBytes"], plain)):
            raise rig.Failed(f"{saving}, but the registry sent {sent} bytes instead of {plain}")
        print(f"{saving}; the registry's log has {sent} instead of {plain}")

    fleet.nodes[0].containerd.retry(check)


def check_kept(node, before):
    """A new agent asks the registry for a little metadata."""
    after = node.request("/v1/stat")["saving"]
    assert after["plainBytes"] == before["plainBytes"] and 0 <= after["sentBytes"] - before["sentBytes"] < 4096, (before, after)


def first_line(node, *arguments):
    return " ".join(node.text("stat", *arguments).splitlines()[0].split())


def test_full_and_lazy_pulls(fleet, seed):
    images = old, new = versions(fleet, seed)
    plain = plain_bytes(fleet, images)
    first, second = fleet.add(), fleet.add()
    for image in images:
        first.containerd.pull(image)
        first.await_attestations(image)
    second.containerd.pull(old)
    second.await_complete(old)
    before = second.request("/v1/stat")["saving"]
    fleet.restart(first, second)
    check_kept(second, before)
    second.containerd.pull(new)
    second.await_complete(new)
    pull = second.request("/v1/stat")["recentPulls"][0]
    assert pull["method"] == "lazy" and is_near(pull["peerBytes"] + pull["originBytes"], size(new.layers[1])), pull
    check_saving(fleet, plain, 2 * plain)
    assert first_line(first).startswith("saving: none: the registries sent"), first_line(first)
    assert first_line(first, "--cluster").endswith("% less)"), first_line(first, "--cluster")

    fleet.remove(first)
    stored = second.state / "agent/saving.json"
    rig.until(60, "the saving is stored", lambda: json.loads(stored.read_text()) == second.request("/v1/stat")["saving"])
    saving = json.loads(stored.read_text())
    second.kill("chunkd")
    second.start("chunkd")
    check_kept(second, saving)

    # No peer has the data, so lazy pulls read from the registry.
    fleet.remove(second)
    earlier = fleet.registries[0].logged_bytes()
    third = fleet.add()
    for image in images:
        third.containerd.pull(image)
        third.await_complete(image)
    equal([pull["method"] for pull in third.request("/v1/stat")["recentPulls"][:2]], ["lazy", "lazy"])
    check_saving(fleet, earlier, plain)


def test_mirror_only(fleet, seed):
    images = versions(fleet, seed)
    plain = plain_bytes(fleet, images)
    nodes = [fleet.add(mirror_only=True) for _ in range(2)]
    for image in images:
        for node in nodes:
            node.containerd.pull(image)
        fleet.restart(nodes[0])
    check_saving(fleet, plain, 2 * plain)
    # A client without a store gets a cached layer each time.
    base, registry = images[0].layers[0], fleet.registries[0]
    url = f"http://{nodes[1].settings['mirror']['listen']}/v2/team/app/blobs/{base.digest}?ns={registry.host}"
    for _ in range(3):
        rig.run("curl", "-fsS", "--noproxy", "*", "-o", "/dev/null", url)
    check_saving(fleet, plain, 2 * plain + 3 * size(base))


def test_sizes_are_the_registrys(fleet, seed):
    """Also of a volume, and of an image that the asking node lacks."""
    image, _ = versions(fleet, seed)
    first, second = fleet.add(), fleet.add()
    request = json.dumps({"reference": image.reference, "podUID": "web"})
    rig.run("curl", "-fsS", "--unix-socket", first.sockets / "control.sock", "--json", request, "http://chunkd/v1/volumes")
    equal(first.images()[image.manifest]["registryBytes"], size(*image.layers))
    listed, = second.control("images", "--cluster", image.reference)["images"]
    assert listed["registryBytes"] == size(*image.layers) < listed["rawBytes"], listed
    assert f"  {round(size(*image.layers) / MEBIBYTE)} MiB  " in first.text("images")
    query = f"{AGENT_POD},volumes,{hashlib.sha256(b'web').hexdigest()},0,0"
    with urllib.request.urlopen(f"http://{first.settings['metrics']['address']}/pull?{query}", timeout=60) as response:
        volume = json.load(response)
    assert volume["volumeBytes"] == size(*image.layers) and is_near(volume["originBytes"], size(*image.layers)), volume
