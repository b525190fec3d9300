"""Optional data leaves `quota.minFree`, and a download that can resume keeps its finished files."""

import http.client
import json
import os
import random
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import rig
from rig.container_host import pki
from rig.fleet import identity
from rig.memory_registry import Handler, Layer, MemoryRegistry
from rig.stand_ins.hub import Hub

MIB = 1 << 20
DISK = 256 * MIB
MIN_FREE = 50
TIMEOUT = 90


class WithoutRanges(Handler):
    def do_GET(self):
        del self.headers["Range"]
        super().do_GET()


@pytest.fixture
def hub():
    with closing(Hub()) as found:
        yield found


def small_node(*settings, registry=None):
    return rig.Node([registry] if registry else [], [f"quota.minFree: {MIN_FREE}", *settings], disk=DISK)


def room(node):
    """The free bytes above `quota.minFree`."""
    disk = os.statvfs(node.state)
    return (disk.f_bavail - disk.f_blocks * MIN_FREE // 100) * disk.f_frsize


def leave_room(node, size):
    rig.run("fallocate", "-l", room(node) - size, f"{node.state}/ballast")


def publish(hub, repository, *sizes):
    generator = random.Random(f"{rig.SEED} {repository}")
    files = {f"{number}.safetensors": generator.randbytes(size) for number, size in enumerate(sizes)}
    directory = Path(tempfile.mkdtemp(dir=rig.WORK))
    for name, content in files.items():
        (directory / name).write_bytes(content)
    hub.commit(repository, directory)
    return files


def stored_layers(node):
    return len(list(Path(node.state).glob("gate/layers/[0-9a-f]*")))


def test_service_passes_through(hub):
    """Each file would fit alone, and all are requested at once."""
    files, port = publish(hub, "test/model", *[18 * MIB + 5] * 3), rig.free_port()

    def is_served(name, start=0):
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
            connection.request("GET", f"/test/model/resolve/main/{name}", headers={"Range": f"bytes={start}-"} if start else {})
            return connection.getresponse().read() == files[name][start:]

    with small_node(f"hub.endpoint: {hub.endpoint}", f"hub.listen: 127.0.0.1:{port}") as node, ThreadPoolExecutor(3) as pool:
        rig.until(TIMEOUT, "the service listens", lambda: rig.accepts(port))
        leave_room(node, 28 * MIB)
        assert all(pool.map(is_served, files))
        assert room(node) >= 0
        assert all(is_served(name, 3 * MIB + 7) for name in files)
        assert stored_layers(node) == 1


def test_temporary_copy():
    """The layer fits, but not with a copy of it."""
    content = random.Random(rig.SEED).randbytes(16 * MIB)
    with MemoryRegistry(WithoutRanges) as registry:
        image = registry.push("app:1", [Layer.of_files({"data": content})])
        with small_node(registry=registry.host) as node:
            leave_room(node, 26 * MIB)
            assert Path(node.mount(image.reference), "data").read_bytes() == content
            assert room(node) >= 0


def test_no_room_is_made_for_pieces_that_are_not_kept():
    """The new layer's files are expected to fit, but not with its compressed pieces."""
    cluster = identity("alone") | {"caFile": f"{pki()}/ca.crt", "trustDomain": "test.local", "listen": f"127.0.0.1:{rig.free_port()}"}
    with MemoryRegistry() as registry:
        old, new = (registry.push(f"app:{size}", [Layer.of_files({"data": os.urandom(size * MIB)})]) for size in (5, 10))
        with small_node(f"cluster: {json.dumps(cluster | {'unshared': '*'})}", registry=registry.host) as node:
            node.control("prefetch", old.reference)
            leave_room(node, 36 * MIB)
            node.control("prefetch", new.reference)
            assert stored_layers(node) == 2


def test_finished_files_are_kept(hub):
    publish(hub, "test/other", MIB)
    publish(hub, "test/model", 4 * MIB, 4 * MIB, 5 * MIB)
    with small_node(f"hub.endpoint: {hub.endpoint}") as node:
        node.control("prefetch", "hf://test/other")
        hub.options.outage_from = 4 * MIB
        first = rig.Process(node.command("chunkctl", "prefetch", "hf://test/model", "--config", node.config), f"{node.directory}/first.log")
        rig.until(TIMEOUT, "only the last MiB is missing", lambda: stored_layers(node) == 3
                  and [path.stat().st_size for path in Path(node.state).glob("gate/unfinished/*")] == [4 * MIB])
        # A file is finished only when the agent has recorded its right to it.
        rig.until(TIMEOUT, "the rights are recorded", lambda: len(list(Path(node.state).glob("agent/content/*.access"))) == 3)
        first.kill()
        node.agent.kill()
        node.gate.stop()
        # With a torn image, the next removal searches for leftovers, as the gate otherwise does every ten minutes.
        torn = Path(node.state, "gate/images", "0" * 64)
        torn.mkdir()
        node.start_gate()
        node.start_agent()
        node.control("image", "rm", "hf://test/other")
        assert not torn.exists()
        assert stored_layers(node) == 2, "the removed model's file is no part of the download"
        hub.options.outage_from = None
        hub.log.clear()
        node.control("prefetch", "hf://test/model")
        assert sum(entry["bytes"] for entry in hub.log) < 2 * MIB, hub.log
