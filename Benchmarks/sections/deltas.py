"""The bytes that reach nodes which have the previous build of a layer, in copies of the new gzip layer."""

import time
from concurrent.futures import ThreadPoolExecutor

import rebuilds
from bench import Bench, Image
from report import Run
from rig.shaped import UNLIMITED
from testbed import Testbed

NODES = [1, 2, 3, 4]


def prefetch(testbed: Testbed, image: Image, nodes: list[int]) -> Run:
    """All nodes begin at once. The bytes are those of all together."""
    before, start = sum(map(testbed.received_bytes, nodes)), time.monotonic()
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(lambda node: testbed.control(node, "prefetch", image.reference(testbed.registry.host)), nodes))
    seconds, received = time.monotonic() - start, sum(map(testbed.received_bytes, nodes)) - before
    return {"copies": round(received / image.size, 4), "image_bytes": image.size, "seconds": round(seconds, 2)}


def measure(bench: Bench) -> None:
    for name, previous in rebuilds.PREVIOUS.items():
        old, new = (bench.build(build, "indexed/rebuilt", is_indexed=True) for build in (previous, name))
        with Testbed(bench, 2, UNLIMITED) as testbed:
            for image, node in ((old, 1), (old, 2), (new, 1)):
                prefetch(testbed, image, [node])
            # Node 2 is in another zone than node 1.
            bench.record(name, prefetch(testbed, new, [2]), {"copies": 1})
    old, new = (bench.build(build, "plain/rebuilt", is_indexed=False) for build in ("wheels", "wheels-again"))
    with Testbed(bench, len(NODES), UNLIMITED) as testbed:
        prefetch(testbed, old, NODES)
        bench.record("rollout", prefetch(testbed, new, NODES), {"copies": len(NODES)})
