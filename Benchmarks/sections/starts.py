"""Container starts with real images, beside containerd with overlayfs."""

import rig
from bench import Bench
from rig.shaped import DISTANT_GIGABIT
from runtime import Runtime
from testbed import Testbed

# Nodes 1 and 3 are in the same zone.
FIRST, BASELINE, LATER = 1, 2, 3


def of_image(name: str, bench: Bench) -> None:
    """The first start in a cluster, a warm start and the start on a later node; then the first start without an index."""
    image, unindexed = bench.real_image(name), bench.real_image(name, is_indexed=False)
    with Testbed(bench, 3, DISTANT_GIGABIT) as testbed:
        overlayfs, chunkd = Runtime(testbed, BASELINE, "overlayfs"), Runtime(testbed, FIRST, "chunkd")
        baseline = overlayfs.cold_start(image)
        first = chunkd.cold_start(image)
        testbed.wait_until_complete(FIRST)
        bench.record("first", first | {"peak_bytes": sum(rig.memory(pid)["VmHWM"] << 10 for pid in testbed.daemons(FIRST))}, baseline)
        bench.record("warm", *({"seconds": round(runtime.run(image), 3)} for runtime in (chunkd, overlayfs)))
        testbed.limit_link(LATER, "1gbit")
        bench.record("later", Runtime(testbed, LATER, "chunkd").cold_start(image), baseline)
    with Testbed(bench, 1, DISTANT_GIGABIT) as testbed:
        bench.record("unindexed", Runtime(testbed, FIRST, "chunkd").cold_start(unindexed), baseline)


def slow_links(bench: Bench) -> None:
    """A peer has run the Python image, and the link of every node is limited to 200 Mbit/s."""
    image = bench.real_image("python")
    with Testbed(bench, 3, DISTANT_GIGABIT) as testbed:
        peer = Runtime(testbed, FIRST, "chunkd")
        peer.pull(image)
        peer.run(image)
        testbed.wait_until_complete(FIRST)
        for node in (FIRST, BASELINE, LATER):
            testbed.limit_link(node, "200mbit")
        baseline = Runtime(testbed, BASELINE, "overlayfs").cold_start(image)
        bench.record("later", Runtime(testbed, LATER, "chunkd").cold_start(image), baseline)


def loop(bench: Bench) -> None:
    """The first start of the Python image with the `loop` engine, beside the same with `fanotify`."""
    image, runs = bench.real_image("python"), []
    for engine in ("loop", "fanotify"):
        with Testbed(bench, 1, DISTANT_GIGABIT, engine=engine) as testbed:
            runs.append(Runtime(testbed, FIRST, "chunkd").cold_start(image))
        if engine not in runs[-1]["engine"]:
            raise rig.Failed(f"expected {engine}, and chunkgate uses {runs[-1]['engine']}")
    bench.record("first", *runs)
