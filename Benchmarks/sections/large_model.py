"""A model of production size through kills and an outage, and a cluster of unchanged clients."""

import contextlib
import os
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rig
from bench import MEBIBYTE, Bench
from report import Run
from rig.fleet import peak_bytes
from rig.hub_cluster import SERVICE_PORT, Cluster, Node, prepare

SHARDS = 5
LATENCY_SECONDS = 0.05
OUTAGE_SECONDS = 120
KILLS = 5
MINILM = "sentence-transformers/all-MiniLM-L6-v2"


@contextlib.contextmanager
def generated(size: int) -> Iterator[Path]:
    """The shards are sparse, so that the stand-in needs no disk. Each MiB begins with random bytes."""
    generator = random.Random(size)
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        for shard in range(SHARDS):
            with Path(directory, f"model-{shard}.safetensors").open("wb") as file:
                file.truncate(size // SHARDS)
                for offset in range(0, size // SHARDS - 4096, MEBIBYTE):
                    os.pwrite(file.fileno(), generator.randbytes(4096), offset)
        yield Path(directory)


@contextlib.contextmanager
def published(cluster: Cluster, size: int) -> Iterator[str]:
    name = f"bench/model-{next(cluster.counter)}"
    with generated(size) as directory:
        cluster.hub.commit(name, directory)
        cluster.hub.log.clear()
        yield name


def memory(node: Node) -> int:
    agent, gate = (int((node.directory / f"{name}.pid").read_text()) for name in ("agent", "gate"))
    return sum(map(peak_bytes, [agent, gate, *map(int, Path(f"/proc/{gate}/task/{gate}/children").read_text().split())]))


def timed(command: list[str], environment: dict[str, str]) -> Run:
    os.sync()
    start = time.monotonic()
    rig.run(*command, env=environment, timeout=1800)
    return {"seconds": round(time.monotonic() - start, 2)}


def undisturbed(bench: Bench, cluster: Cluster, client: Path) -> None:
    """The node is new at the first size, so the second peak includes the first."""
    node, runs = cluster.nodes[0], []
    for size in (2 * 10**9, 20 * 10**9):
        with published(cluster, size) as name:
            run = timed(node.command("mount", f"hf://{name}", node.mount_point()), cluster.environment)
            calls = len(cluster.requests(kind="resolve")) / SHARDS
            runs.append(run | {"peak_bytes": memory(node), "calls": calls})
            node.clear()
            home = node.directory / "client"
            variables = cluster.client_environment | {"HF_HOME": str(home)}
            command = node.client(client, "-m", "huggingface_hub.cli.hf", "download", name, **variables)
            bench.record(f"{size // 10**9} GB", runs[-1], timed(command, cluster.environment))
            rig.run("rm", "-r", home)
    bench.record("memory", runs[1], runs[0])


def disturbed(bench: Bench, cluster: Cluster) -> None:
    node, size = cluster.nodes[0], 20 * 10**9
    with published(cluster, size) as name:
        command = node.command("mount", "--wait", "30m", f"hf://{name}", node.mount_point())
        with subprocess.Popen(command, env=cluster.environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as mount:
            try:
                for step in range(1, KILLS + 2):
                    goal = size * step // (KILLS + 2)
                    rig.until(600, f"{goal} bytes have arrived", lambda goal=goal: cluster.origin_bytes(kind="cdn") >= goal)
                    if step == 3:
                        cluster.hub.options.cdn_status = cluster.hub.options.hub_status = 503
                        time.sleep(OUTAGE_SECONDS)
                        cluster.hub.options.cdn_status = cluster.hub.options.hub_status = None
                    else:
                        cluster.script("scenarios/kill", node.number)
                        cluster.script("scenarios/restart", node.number)
                if mount.wait(900) != 0:
                    raise rig.Failed("the mount has failed")
            finally:
                mount.kill()
        bench.record("disturbed", {"copies": round(cluster.origin_bytes(kind="cdn") / size, 4)})


def measure(bench: Bench) -> None:
    client = prepare("venv") / "venv/bin/python3"
    with Cluster(1) as cluster:
        cluster.hub.options.latency, cluster.hub.options.bound = LATENCY_SECONDS, True
        undisturbed(bench, cluster, client)
        disturbed(bench, cluster)


def unchanged_clients(bench: Bench) -> None:
    """Each client waits after its imports, which take far longer than the download, so that all ask at the same time."""
    tools = prepare("model", "loaders")
    code = f"from transformers import AutoModel, BertModel; print(flush=True); input(); AutoModel.from_pretrained('{MINILM}')"
    with Cluster(8, f"hub.listen: 127.0.0.1:{SERVICE_PORT}") as cluster, contextlib.ExitStack() as stack:
        cluster.hub.commit(MINILM, tools / "model")
        cluster.hub.options.latency = LATENCY_SECONDS
        clients = [subprocess.Popen(node.client(tools / "loaders/bin/python3", "-c", code), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                                    stderr=subprocess.PIPE) for node in cluster.nodes]
        for client in clients:
            stack.callback(client.kill)
            if not (client.stdout and client.stdout.readline()):
                raise rig.Failed(f"a client does not start: {client.communicate(timeout=10)}")
        with ThreadPoolExecutor(len(clients)) as pool:
            outputs = list(pool.map(lambda client: client.communicate(b"\n", timeout=300), clients))
        if any(client.returncode for client in clients):
            raise rig.Failed(f"a client has failed: {outputs}")
        size = sum((tools / "model" / name).stat().st_size for name in ("config.json", "model.safetensors"))
        bench.record("eight", {"copies": round(cluster.origin_bytes() / size, 4)})
