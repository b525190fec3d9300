"""The registry's traffic when eight new nodes start one image at the same moment."""

import time
from concurrent.futures import ThreadPoolExecutor

from bench import Bench, Image
from rig import usage
from report import Run
from rig.shaped import DISTANT_GIGABIT, Shape
from runtime import Runtime
from testbed import Testbed

NODES = 8
NEAR_GIGABIT = Shape(link_rate=DISTANT_GIGABIT.link_rate)


def at_once(bench: Bench, image: Image, shape: Shape, count: int, snapshotter: str) -> Run:
    """Counts all that the registry sends, with manifests and the index, until every node has the whole image."""
    def start(runtime: Runtime) -> float:
        seconds = runtime.pull(image) + runtime.run(image)
        if snapshotter == "chunkd":
            runtime.testbed.wait_until_complete(runtime.node)
        return round(seconds, 2)

    # The testbed ends first, which releases the pool's threads after a failure.
    with ThreadPoolExecutor(count) as pool, Testbed(bench, count, shape) as testbed:
        runtimes = [Runtime(testbed, node, snapshotter) for node in range(1, count + 1)]
        usage.prepare(image.blobs, 8 * image.size)
        began = time.monotonic()
        seconds = sorted(pool.map(start, runtimes))
        traffic = testbed.registry.traffic(began)
    return {"copies": round(traffic["bytes"] / image.size, 4), "image_bytes": image.size, "start_seconds": seconds, "registry": traffic}


def measure(bench: Bench) -> None:
    indexed, unindexed = bench.real_image("node"), bench.real_image("node", is_indexed=False)
    if bench.round == 0:
        one = at_once(bench, unindexed, NEAR_GIGABIT, 1, "overlayfs")
        # Without chunkd, nodes do not affect each other's downloads.
        baseline = {"copies": NODES * one["copies"], "one_node": one}
    else:
        baseline = bench.samples["near"][0]["baseline"]
    for name, image, shape in (("near", indexed, NEAR_GIGABIT), ("distant", indexed, DISTANT_GIGABIT),
                               ("unindexed", unindexed, DISTANT_GIGABIT)):
        bench.record(name, at_once(bench, image, shape, NODES, "chunkd"), baseline)
