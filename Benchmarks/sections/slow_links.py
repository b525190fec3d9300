"""A start from a peer when the link of every node is limited to 200 Mbit/s, beside the fastest containerd."""

from bench import Bench
from cloud_nodes import WITHOUT_INDEXER, CloudRuntime
from rig.shaped import DISTANT_GIGABIT
from testbed import Testbed

# Nodes 1 and 3 are in the same zone.
FIRST, BASELINE, LATER = 1, 2, 3


def measure(bench: Bench) -> None:
    image = bench.real_image("python")
    with Testbed(bench, 3, DISTANT_GIGABIT, settings=WITHOUT_INDEXER) as testbed:
        peer = CloudRuntime(testbed, FIRST, "chunkd")
        peer.pull(image)
        peer.run(image)
        testbed.wait_until_complete(FIRST)
        for node in (FIRST, BASELINE, LATER):
            testbed.limit_link(node, "200mbit")
        baseline = CloudRuntime(testbed, BASELINE, "erofs").cold_start(image)
        bench.record("later", CloudRuntime(testbed, LATER, "chunkd").cold_start(image), baseline)
