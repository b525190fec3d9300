"""What the Python image costs a node in disk space, traffic and page cache, beside overlayfs."""

import os

import rig
from bench import Bench, Image
from rig import images
from report import Run
from rig.shaped import UNLIMITED
from runtime import Runtime
from testbed import Testbed

# Node 2 is in another zone than node 1.
FIRST, OTHER_ZONE, BASELINE = 1, 2, 3
SERVICES = 8
SERVICE = ["bash", "-ec", '"$@"; exec sleep infinity', "-", *images.RECIPES["python"].command]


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


def page_cache(runtime: Runtime, services: list[Image]) -> list[int]:
    """What each service adds when it starts, beginning with a cold cache."""
    for image in services:
        runtime.complete(image)
    runtime.testbed.drop_page_cache(runtime.node)
    sizes = []
    for image in services:
        runtime.run(image, SERVICE)
        sizes.append(runtime.page_cache_bytes())
    return sizes


def measure(bench: Bench) -> None:
    image, rebuilt = bench.real_image("python"), bench.variant("python", "rebuilt")
    services = [bench.variant("python", f"service{number}") for number in range(SERVICES)]
    with Testbed(bench, 3, UNLIMITED) as testbed:
        sides = Runtime(testbed, FIRST, "chunkd"), Runtime(testbed, BASELINE, "overlayfs")
        first, baseline = (download(runtime, image) for runtime in sides)
        bench.record("image", first, baseline)
        later = download(Runtime(testbed, OTHER_ZONE, "chunkd"), image)
        bench.record("from a peer", later | {"sources": testbed.bytes_by_source(OTHER_ZONE)}, baseline)
        caches = [page_cache(runtime, services) for runtime in sides]
        bench.record("services", *({"one_bytes": sizes[0], "all_bytes": sum(sizes), "each_bytes": sizes} for sizes in caches))
        bench.record("rebuilt", *(download(runtime, rebuilt) for runtime in sides))
