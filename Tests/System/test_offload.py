"""What mirror-only nodes cost the registry, and that their pulls survive the agent's troubles."""

import concurrent.futures
import os

import harness
import pytest
import rig
from rig.fleet import Fleet, peak_bytes
from rig.memory_registry import LOGIN, Handler, Layer, MemoryRegistry

MEBIBYTE = 1 << 20


class OptionalRanges(Handler):
    def do_GET(self):
        if self.target()[0] == "no-ranges":
            del self.headers["Range"]
        super().do_GET()


@pytest.fixture(scope="module")
def disk(pytestconfig):
    with harness.container_disk(pytestconfig, 6) as directory:
        yield directory


@pytest.fixture
def registry():
    with MemoryRegistry(OptionalRanges) as started:
        yield started


@pytest.fixture
def fleet(request, disk, registry):
    with Fleet(disk / "fleet", [registry]) as started:
        yield started
        for node in [] if harness.has_passed(request) else started.nodes:
            node.keep_logs()


def layer(mebibytes):
    return Layer.of_files({"data": os.urandom(mebibytes * MEBIBYTE)})


def mirrors(fleet, count):
    return [fleet.add(mirror_only=True) for _ in range(count)]


def copies(registry, image, *nodes):
    """What a pull on all nodes at once costs, in copies of the first layer. containerd verifies what it gets."""
    registry.sent.clear()
    login = {"auth": LOGIN} if image.repository.startswith("private/") else {}
    for pull in [node.containerd.begin("Image", "PullImage", image={"image": image.reference}, **login) for node in nodes]:
        pull.result(400)
    return registry.sent[image.layers[0].digest] / len(image.layers[0].blob)


def builds(registry, repository="app"):
    base = layer(10)
    return [registry.push(f"{repository}:{tag}", [base, layer(1)]) for tag in (1, 2)]


def test_restarted_node_is_a_source_once_it_is_ready(fleet, registry):
    first, second = mirrors(fleet, 2)
    images = [registry.push(f"app-{number}:1", [layer(1)]) for number in range(8)]
    for image in images:
        first.containerd.pull(image)
    first.processes.pop("chunkd").stop()
    first.configure()
    first.start("chunkd")
    rig.until(60, "the agent is ready", lambda: '"ready"' in first.log("chunkd").rpartition('"serving"')[2])
    # At the limit of 15 s, it would be ready whatever it has announced.
    assert '"announced":"true"' in first.log("chunkd").rpartition('"ready"')[2]
    assert copies(registry, images[-1], second) < 0.05


@pytest.mark.parametrize(("repository", "discards_layers"), [("app", True), pytest.param("private/app", False, marks=pytest.mark.long)])
def test_new_node_takes_the_base_from_a_peer(fleet, registry, repository, discards_layers):
    fleet.discards_layers = discards_layers
    old, new = builds(registry, repository)
    first = fleet.add(mirror_only=True)
    first.containerd.pull(old)
    first.containerd.collect_garbage()
    assert (first.content / old.layers[0].digest.removeprefix("sha256:")).exists() != discards_layers
    second = fleet.add(mirror_only=True)
    assert copies(registry, new, second) < 0.05
    pull = second.request("/v1/stat")["recentPulls"][0]
    assert (pull["reference"], pull["method"]) == (f"{registry.host}/{repository}", "mirror")
    assert pull["peerBytes"] > 5 * pull["originBytes"] > 0
    pulled = [[f"{registry.host}/{name}"] for name in (repository, "unpacked/pause")]
    for view in ("images", "stat", "residency"):
        assert sorted(image["references"] for image in first.request(f"/v1/{view}")["images"]) == pulled, view


@pytest.mark.long
def test_layer_beyond_the_quota_comes_from_containerd(fleet, registry):
    fleet.mirror_settings = {"quota": "64MiB"}
    image = registry.push("app:1", [layer(70)])
    first, second = mirrors(fleet, 2)
    first.containerd.pull(image)
    rig.until(60, "the layer is recorded", (first.state / "agent/mirror/places" / image.layers[0].digest.removeprefix("sha256:")).exists)
    fleet.restart(first)
    assert first.metric("chunkd_mirror_cache_bytes") < 10 * MEBIBYTE
    assert copies(registry, image, second) < 0.05


@pytest.mark.long
def test_discarded_layer_beyond_the_quota_outlasts_its_spool(fleet, registry):
    fleet.mirror_settings = {"quota": "64MiB"}
    fleet.discards_layers = True
    image = registry.push("app:1", [layer(70)])
    first, second = mirrors(fleet, 2)
    first.containerd.pull(image)
    first.containerd.collect_garbage()
    fleet.restart(first)
    assert copies(registry, image, second) < 0.05


@pytest.mark.long
@pytest.mark.parametrize(("count", "mebibytes", "rate"), [(8, 60, MEBIBYTE / 2), (3, 11, 100_000)])
def test_slow_layer(fleet, registry, count, mebibytes, rate):
    nodes = mirrors(fleet, count)
    registry.rate = rate
    assert copies(registry, registry.push("app:1", [layer(mebibytes)]), *nodes) <= 1.1


@pytest.mark.long
def test_stalled_peer(fleet, registry):
    stalled, other = mirrors(fleet, 2)
    image = registry.push("app:1", [layer(10)])
    with concurrent.futures.ThreadPoolExecutor() as pool, registry.holding_piece(image.layers[0], 4 * MEBIBYTE):
        held = pool.submit(copies, registry, image, stalled)
        registry.await_held_piece()
        pool.submit(copies, registry, image, other).result(60)
    held.result()


@pytest.mark.long
def test_registry_without_ranges(fleet, registry):
    *nodes, late = mirrors(fleet, 4)
    image = registry.push("no-ranges:1", [layer(40)])
    registry.rate = 8 * MEBIBYTE
    sent = copies(registry, image, *nodes) + copies(registry, image, late)
    counted = sum(node.metric('chunkd_downloaded_bytes_total{source="registry"}') for node in fleet.nodes) / len(image.layers[0].blob)
    assert sent <= 1.2 and abs(sent - counted) <= 0.2, f"{sent:.2f} copies were sent, and {counted:.2f} counted"


@pytest.mark.long
def test_lazy_nodes_are_peers(fleet, registry):
    mirror, lazy = fleet.add(mirror_only=True), fleet.add()
    for repository, giver, taker in (("to-mirror", lazy, mirror), ("to-lazy", mirror, lazy)):
        old, new = builds(registry, repository)
        giver.containerd.pull(old)
        assert copies(registry, new, taker) < 0.05, repository
    routes = lazy.pulled(new)[new.layers[0].diff_id]["routes"]
    assert "compressed pieces" in routes[0]["why"], routes


def test_last_release_is_a_peer(fleet, registry, previous):
    old, new = fleet.add(previous, mirror_only=True), fleet.add(mirror_only=True)
    for repository, giver, taker in (("to-new", old, new), ("private/to-old", new, old)):
        first, second = builds(registry, repository)
        giver.containerd.pull(first)
        assert copies(registry, second, taker) < 0.05, repository
    assert copies(registry, registry.push("together:1", [layer(24)]), old, new) < 1.2
    # A registry without ranges gives no sample of the layer.
    image = registry.push("no-ranges:1", [layer(10)])
    new.containerd.pull(image)
    before = old.metric('chunkd_mirror_bytes_total{source="peer"}')
    old.containerd.pull(image)
    assert old.metric('chunkd_mirror_bytes_total{source="peer"}') - before >= len(image.layers[0].blob)


@pytest.mark.long
def test_agent_out_of_disk(fleet, registry):
    node, _ = mirrors(fleet, 2)
    with node.agent_stopped():
        rig.run(*node.prefix, "mount", "-t", "tmpfs", "-o", "size=256m,mode=755", "tmpfs", node.state)
        rig.run(*node.prefix, "chown", "chunkd", node.state)
    fleet.await_members()
    image = registry.push("app:1", [layer(20)])
    with concurrent.futures.ThreadPoolExecutor() as pool, registry.holding_piece(image.layers[0], 8 * MEBIBYTE):
        pull = pool.submit(node.containerd.pull, image)
        registry.await_held_piece()
        rig.run(*node.prefix, "sh", "-c", f"! head -c 257M /dev/zero > {node.state}/filler")
    pull.result()
    node.containerd.pull(registry.push("app:2", [layer(5)]))
    assert node.metric("chunkd_mirror_failures_total") == 0
    assert node.metric('chunkd_mirror_bytes_total{source="registry"}') >= 25 * MEBIBYTE


@pytest.mark.long
def test_memory(fleet, registry):
    nodes = mirrors(fleet, 2)
    image = registry.push("app:1", [layer(120) for _ in range(3)])
    idle = [peak_bytes(node.processes["chunkd"].pid) // MEBIBYTE for node in nodes]
    assert sum(copies(registry, image, node) for node in nodes) <= 1.05
    peaks = [peak_bytes(node.processes["chunkd"].pid) // MEBIBYTE for node in nodes]
    print(f"MiB when idle: {idle}, at the peak: {peaks}")
    assert max(idle) <= 80 and max(peaks) <= 200
