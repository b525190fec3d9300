"""What the Python image costs a node in disk space and traffic, beside overlayfs."""

import os

import rig
from bench import Bench, Image
from report import Run
from rig.shaped import UNLIMITED
from runtime import Runtime
from testbed import Testbed

# Node 2 is in another zone than node 1.
FIRST, OTHER_ZONE, BASELINE = 1, 2, 3


def disk_bytes(runtime: Runtime) -> int:
    """All that chunkd and containerd store on the node."""
    os.sync()
    directory = runtime.testbed.node_directory(runtime.node)
    return int(rig.run("du", "--summarize", "--one-file-system", "--block-size=1", directory).split()[0])


def download(runtime: Runtime, image: Image) -> Run:
    testbed, node = runtime.testbed, runtime.node
    disk, received = disk_bytes(runtime), testbed.received_bytes(node)
    runtime.complete(image)
    return {"received_bytes": testbed.received_bytes(node) - received, "disk_bytes": disk_bytes(runtime) - disk, "image_bytes": image.size}


def measure(bench: Bench) -> None:
    image, rebuilt = bench.real_image("python"), bench.rebuilt("python")
    with Testbed(bench, 3, UNLIMITED) as testbed:
        sides = Runtime(testbed, FIRST, "chunkd"), Runtime(testbed, BASELINE, "overlayfs")
        first, baseline = (download(runtime, image) for runtime in sides)
        bench.record("image", first, baseline)
        later = download(Runtime(testbed, OTHER_ZONE, "chunkd"), image)
        bench.record("from a peer", later | {"sources": testbed.bytes_by_source(OTHER_ZONE)}, baseline)
        bench.record("rebuilt", *(download(runtime, rebuilt) for runtime in sides))
