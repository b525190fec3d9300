"""A small and a large model through each of chunkd's interfaces, from the Hub's stand-in and from a peer, beside `hf download`."""

import functools
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import inputs
import rig
from bench import Bench
from report import Run
from rig.hub_cluster import SERVICE_PORT, Cluster, Node, prepare
from sections.large_model import LATENCY_SECONDS, generated

NAME = "bench/model"
TIMEOUT = 1800


def mount(node: Node) -> Path:
    target = node.mount_point()
    rig.run(*node.command("mount", f"hf://{NAME}", target), env=node.cluster.environment, timeout=TIMEOUT)
    return target


def volume(node: Node) -> Path:
    """The CSI driver's request. The driver then only binds the directory."""
    output = rig.run("curl", "-sS", "--unix-socket", node.directory / "run/control.sock", "--json",
                     json.dumps({"reference": f"hf://{NAME}"}), "http://localhost/v1/volumes", timeout=TIMEOUT)
    if "result" not in (reply := json.loads(output.splitlines()[-1])):
        raise rig.Failed(f"the volume was refused: {reply}")
    return Path(reply["result"]["mountPath"])


def download(client: list[str], node: Node, **variables: str) -> Path:
    """From the node's Hub service, unless `variables` name the Hub."""
    quiet = {name: value for name, value in node.cluster.client_environment.items() if name != "HF_ENDPOINT"}
    return Path(rig.run(*node.client(*client, "download", "--quiet", NAME, **quiet | variables), timeout=TIMEOUT).strip())


def timed(node: Node, model: Path, get: Callable[[Node], Path]) -> Run:
    """Until every file is read."""
    names = [path.relative_to(model) for path in model.rglob("*") if path.is_file()]
    node.cluster.hub.log.clear()
    os.sync()
    start = time.monotonic()
    copy = get(node)
    ready = time.monotonic()
    subprocess.run(["cat", *names], cwd=copy, stdout=subprocess.DEVNULL, timeout=TIMEOUT, check=True)
    run = {"seconds": round(time.monotonic() - start, 3), "ready_seconds": round(ready - start, 3),
           "hub_bytes": node.cluster.origin_bytes(), "model_bytes": sum((model / name).stat().st_size for name in names)}
    rig.run("diff", "-rq", model, copy, timeout=TIMEOUT)
    shutil.rmtree(node.directory / "hf", ignore_errors=True)
    return run


def measure(bench: Bench, model: Path) -> None:
    by_client, baseline = functools.partial(download, inputs.hub_client()), None
    interfaces: dict[str, Callable[[Node], Path]] = {"mount": mount, "volume": volume, "service": by_client}
    for name, get in interfaces.items():
        with Cluster(2, f"hub.listen: 127.0.0.1:{SERVICE_PORT}") as cluster:
            cluster.hub.commit(NAME, model)
            cluster.hub.options.latency = LATENCY_SECONDS
            first, later = cluster.nodes
            baseline = baseline or timed(first, model, functools.partial(by_client, **cluster.client_environment))
            bench.record(f"{name} first", timed(first, model, get), baseline)
            bench.record(f"{name} later", timed(later, model, get), baseline)


def small(bench: Bench) -> None:
    measure(bench, prepare("model") / "model")


def large(bench: Bench) -> None:
    with generated(20 * 10**9) as model:
        measure(bench, model)
