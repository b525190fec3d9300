"""Nodes that run only the agent, as a mirror for containerd."""

import json
import os
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor

import cloud_disk
import hosts
import rig
from bench import MEBIBYTE, Bench, Image
from cloud_nodes import CloudRuntime, one_program
from report import Run, show
from rig import memory_registry
from rig.fleet import Fleet, Node
from rig.memory_registry import Layer, MemoryRegistry
from rig.shaped import REGIONAL
from rows import CloudCase
from sections import cloud
from sections.cloud import FIRST, SECOND
from sections.fleet import FleetRollouts
from testbed import SCRIPTS, Testbed

SLOW_NODES = 8
SLOW_SECONDS = 120
IDLE_SECONDS = 5
# As the chart sets them.
LISTEN = "127.0.0.1:471"
SETTINGS = {"enabled": True, "only": True, "registries": "*", "listen": LISTEN}
START = """begin_agent "$1"
started_in "relay-$1" "chunkd-n$1" "$PROGRAMS/chunkctl" mirror relay --config "$CLUSTER/n$1/config.yaml" --to "$MIRROR_SOCKET"
until_true 30 "the mirror of node $1 does not answer" in_namespace "chunkd-n$1" curl -sI -m 5 "http://$2/v2/"
"""


class MirrorRollouts(FleetRollouts):
    def new_node(self) -> Node:
        return self.fleet.add(mirror_only=True)

    def await_image(self, node: Node, image: memory_registry.Image) -> None:
        """Nothing follows a pull."""


def slow_layer(bench: Bench) -> None:
    with MemoryRegistry() as registry, Fleet(hosts.DISK / "fleet", [registry]) as fleet:
        nodes = [fleet.add(mirror_only=True) for _ in range(SLOW_NODES)]
        layer = Layer.of_files({"data": random.Random(1).randbytes(SLOW_SECONDS * MEBIBYTE)})
        image = registry.push("slow:1", [layer])
        registry.sent.clear()
        registry.rate = MEBIBYTE
        start = time.monotonic()
        with ThreadPoolExecutor(SLOW_NODES) as pool:
            list(pool.map(lambda node: node.containerd.pull(image), nodes))
        run = {"copies": registry.sent.total() / len(layer.blob), "seconds": round(time.monotonic() - start, 1)}
        bench.record("eight", run, {"copies": SLOW_NODES})


def mirror_node(testbed: Testbed, node: int, discards_layers: bool) -> CloudRuntime:
    """Replaces the node's daemons with the processes of the chart's pod, in front of the fastest containerd."""
    testbed.stop_node(node)
    runtime = CloudRuntime(testbed, node, "erofs", discards_layers)
    directory = testbed.node_directory(node)
    config = directory / "config.yaml"
    config.write_text(config.read_text().replace("snapshotter.enabled: true", f"mirror: {json.dumps(SETTINGS)}"))
    for name in ("relay", "blobs"):
        (directory / name).mkdir()
    shutil.chown(directory / "relay", "chunkd")
    rig.run("mount", "--bind", "-r", directory / "containerd/root/io.containerd.content.v1.content/blobs/sha256", directory / "blobs")
    testbed.shell(START, node, LISTEN, MIRROR_SOCKET=f"{directory}/relay/mirror.sock", CONTAINERD_BLOBS=f"{directory}/blobs")
    (directory / "containerd/hosts" / testbed.registry.host / "hosts.toml").write_text(
        f'server = "http://{testbed.registry.host}"\n[host."http://{LISTEN}"]\ncapabilities = ["pull"]\n')
    return runtime


def largest_memory(pids: list[int], field: str) -> int:
    return max(int(rig.memory(pid)[field]) << 10 for pid in pids)


def pull_earlier_image(runtime: CloudRuntime) -> None:
    """The mirror finds out from a node's first pull that containerd discards layers."""
    runtime.pull(one_program(runtime.testbed.bench, "earlier", "bash"))
    cache = runtime.testbed.node_directory(runtime.node) / "state/agent/mirror/blobs"
    rig.until(90, "the mirror keeps its own copy", lambda: any(path.stat().st_size > 64 << 10 for path in cache.iterdir()))


def pull_from_a_peer(testbed: Testbed, image: Image, case: CloudCase, discards_layers: bool) -> tuple[Run, Run]:
    """The start and the memory."""
    runtimes = {node: mirror_node(testbed, node, discards_layers and node == SECOND) for node in (FIRST, SECOND)}
    for node in runtimes:
        testbed.await_members(node, len(runtimes))
    if discards_layers:
        pull_earlier_image(runtimes[SECOND])
    agents = [testbed.pid(node, "agent") for node in runtimes]
    relays = [int((testbed.directory / f"relay-{node}.pid").read_text()) for node in runtimes]
    time.sleep(IDLE_SECONDS)
    idle = largest_memory(agents, "VmRSS")
    testbed.run(SCRIPTS / "containerd", "ctr", FIRST, "content", "fetch", "--hosts-dir", testbed.node_directory(FIRST) / "containerd/hosts",
                image.reference(testbed.registry.host))
    before = show("the peer's download", cloud.registry_traffic(testbed, image))
    os.sync()
    with cloud_disk.limited(testbed.directory), cloud.cold_start(runtimes[SECOND], image, case) as (run, _):
        run["copies"] = round(cloud.registry_traffic(testbed, image)["copies"] - before["copies"], 4)
    memory = {"idle_bytes": idle, "peak_bytes": largest_memory(agents, "VmHWM"), "relay_bytes": largest_memory(relays, "VmHWM")}
    show("from the peer", run | memory)
    if run["copies"] > 0.1:
        raise rig.Failed("the image did not come from the peer")
    return run, memory


def from_a_peer(case: CloudCase, bench: Bench, discards_layers: bool = False) -> None:
    image = bench.real_image(case.image, is_indexed=False)
    with cloud_disk.new_disk(), Testbed(bench, 2, REGIONAL, zones="a") as testbed:
        try:
            run, memory = pull_from_a_peer(testbed, image, case, discards_layers)
        finally:
            cloud.keep_logs(testbed, f"mirror-{case.image}")
    bench.record("memory", memory)
    bench.record("second", run, cloud.baseline(bench, case, "erofs", bench.round))
