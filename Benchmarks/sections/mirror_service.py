"""A warm pull through the mirror service, beside one through docker-registry as a pull-through proxy."""

import os
import shutil
import tempfile
import time
from pathlib import Path

import rig
from bench import Bench
from report import Run
from rig import mirror_service
from rig.memory_registry import Image, Layer, MemoryRegistry

LAYER_MEBIBYTES = (100, 60, 30, 9, 1)
SAMPLES = 7


def timed(source: str, image: Image, registry: MemoryRegistry) -> Run:
    """The client writes to memory, so that its disk hides no difference."""
    registry.sent.clear()
    with tempfile.TemporaryDirectory(dir="/dev/shm") as target:
        start = time.monotonic()
        mirror_service.copy(source, Path(target))
        seconds = time.monotonic() - start
        if not mirror_service.has_layers(Path(target), image):
            raise rig.Failed(f"{source} has wrong layers")
    return {"seconds": round(seconds, 3), "registry_bytes": sum(registry.sent[layer.digest] for layer in image.layers)}


def measure(bench: Bench) -> None:
    directory = Path(rig.WORK, "mirror-service")
    with MemoryRegistry() as registry, mirror_service.Agent(directory, rig.free_port(), {registry.host: {"plainHTTP": True}}) as agent:
        image = registry.push("app:1", [Layer.of_files({"data": os.urandom(size << 20)}) for size in LAYER_MEBIBYTES])
        proxy = rig.Registry(directory=directory / "proxy", proxy={"remoteurl": f"http://{registry.host}"})
        sources = mirror_service.through(f"127.0.0.1:{agent.port}", image), f"{proxy.host}/app:1"
        for source in sources:
            # The proxy stores a layer in the background.
            rig.until(120, f"{source} is cached", lambda source=source: timed(source, image, registry)["registry_bytes"] == 0)
        os.sync()
        for name, registry.latency in (("warm", 0.0), ("warm, 20 ms to the registry", 0.02)):
            for _ in range(SAMPLES):
                bench.record(name, *(timed(source, image, registry) for source in sources))
        proxy.process.stop()
    shutil.rmtree(directory)
