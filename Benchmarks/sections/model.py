"""A real model from the local stand-in of the Hub, beside `hf download`."""

import contextlib
import os
import subprocess
import time
from pathlib import Path

import inputs
import rig
from bench import Bench
from rig import usage
from rig.hub_cluster import ENDPOINT, HOST, HUB_PORT, network_namespace
from report import Run
from rig.shaped import UNLIMITED
from rig.stand_ins.hub import Hub
from testbed import Testbed

# Nodes 1 and 3 are in the same zone.
FIRST, BASELINE, LATER = 1, 2, 3
LATENCY_SECONDS = 0.05


def measure(bench: Bench) -> None:
    model, client = inputs.model(bench.cache), inputs.hub_client()
    names = sorted(path.name for path in model.iterdir())
    size = sum((model / name).stat().st_size for name in names)

    def begin() -> float:
        usage.prepare([str(model / name) for name in names], 2 * size)
        usage.back_large_pages(2 * size)
        hub.log.clear()
        return time.monotonic()

    def finish(start: float, copy: Path) -> Run:
        seconds = round(time.monotonic() - start, 3)
        rig.run("diff", "-rq", model, copy)
        return {"seconds": seconds, "hub_bytes": sum(entry["bytes"] for entry in hub.log), "model": inputs.MODEL, "model_bytes": size}

    def download() -> Run:
        environment = {"PATH": os.environ["PATH"], "HOME": str(testbed.node_directory(BASELINE)), "HF_ENDPOINT": ENDPOINT} | {
            f"HF_HUB_DISABLE_{name}": "1" for name in ("XET", "TELEMETRY", "UPDATE_CHECK", "PROGRESS_BARS")}
        start = begin()
        snapshot = rig.run("nsenter", f"--net=/run/netns/chunkd-n{BASELINE}", *client, "download", "--quiet", inputs.MODEL, env=environment)
        return finish(start, Path(snapshot.strip()))

    def mount_and_read(node: int) -> Run:
        start = begin()
        target = testbed.mount(node, f"hf://{inputs.MODEL}")
        subprocess.run(["cat", *names], cwd=target, stdout=subprocess.DEVNULL, timeout=300, check=True)
        return finish(start, target)

    # In the registry's namespace, no client can reach the real Hub.
    with (Testbed(bench, 3, UNLIMITED, settings=f"hub.endpoint: {ENDPOINT}") as testbed, network_namespace("chunkd-reg"),
          contextlib.closing(Hub(HOST, HUB_PORT)) as hub):
        hub.commit(inputs.MODEL, model)
        hub.options.latency = LATENCY_SECONDS
        baseline = download()
        bench.record("first", mount_and_read(FIRST), baseline)
        bench.record("later", mount_and_read(LATER), baseline)
