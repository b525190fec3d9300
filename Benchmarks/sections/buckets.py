"""A model in a bucket whose link carries 1 Gbit/s, beside KServe's storage initializer and Run:ai's streamer."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import rig
from bench import Bench
from report import Run
from rig import synthetic
from rig.bucket_store import PORT, MinIO, SeaweedFS, key
from rig.hub_cluster import Cluster, Node, network_namespace, prepare
from rig.stand_ins.bucket_front import MOMENTS, BucketFront, Outage

from sections.large_model import memory

SIZE, SHARDS, NODES = 4 * 10**9, 4, 8
# For `slow_down`: a model whose shards suit `MOMENTS`, and the requests per second that the store accepts.
SMALL_SIZE, SMALL_SHARDS, REQUEST_RATE = 480 * 10**6, 8, 100
READ = 'cat "$0"/* >/dev/null'
RIVAL_SETTINGS = {
    "AWS_EC2_METADATA_DISABLED": "true", "RUNAI_STREAMER_S3_USE_VIRTUAL_ADDRESSING": "0",
    # Run:ai's default buffer would hold the whole model, and eight of those exceed this machine's memory.
    "RUNAI_STREAMER_MEMORY_LIMIT": str(1 << 30),
    # Hundreds of connections share the link, and some of them starve for longer than the default timeouts.
    "S3_READ_TIMEOUT": "600", "S3_CONNECT_TIMEOUT": "600", "RUNAI_STREAMER_S3_REQUEST_TIMEOUT_MS": "600000",
}
# Each imports its libraries before it reports that it is ready. That time is not counted.
KSERVE = """
import pathlib, sys
from kserve_storage import Storage
import boto3
print(flush=True); input()
Storage.download(sys.argv[1], sys.argv[2])
for path in pathlib.Path(sys.argv[2]).iterdir():
    with path.open("rb", buffering=0) as file:
        while file.read(1 << 20): pass
"""
RUNAI = """
import sys
from runai_model_streamer import SafetensorsStreamer, list_safetensors
print(flush=True); input()
with SafetensorsStreamer() as streamer:
    streamer.stream_files(list_safetensors(sys.argv[1] + "/"))
    assert sum(tensor.nbytes for _, tensor in streamer.get_tensors()) == int(sys.argv[3])
"""


class BucketCluster(Cluster):
    """Nodes and an indexer. The store takes the place of one more node, so that all of them share its link."""

    def __init__(self, count: int, tools: Path, size: int = SIZE) -> None:
        self.host = f"10.77.0.{11 + count}"
        super().__init__(count + 1, f"s3.endpoints: ['http://{self.host}:{PORT}']")
        self.tools, self.size = tools, size

    def start(self, is_minio: bool = False, is_throttled: bool = False) -> None:
        """A throttled store is MinIO behind `front`."""
        self.place = self.nodes.pop()
        self.script("scenarios/kill", self.place.number)
        for node in self.nodes:
            node.configure(f"indexer.caFile: {node.directory}/tls/ca.crt")
        self.start_indexer()
        directory = self.directory / "store"
        store = (MinIO(self.tools, directory, self.host, PORT + 1 if is_throttled else PORT) if is_minio
                 else SeaweedFS(self.tools, directory, {"reader": ["Read", "List"]}, self.host))
        with network_namespace(f"chunkd-n{self.place.number}"):
            self.store = self.enter_context(store)
            if is_throttled:
                self.front = self.enter_context(contextlib.closing(BucketFront((self.host, PORT), f"{self.host}:{store.port}", ("", ""))))
                self.front.faults.rate = REQUEST_RATE
        self.store.client.create_bucket(Bucket="models")
        self.variables = key("reader") | {"AWS_ENDPOINT_URL": f"http://{self.host}:{PORT}", "AWS_REGION": "us-east-1"}

    def publish(self, name: str, size: int, shards: int) -> str:
        (self.directory / name).mkdir()
        for number in range(shards):
            path = self.directory / name / f"model-{number}.safetensors"
            synthetic.write_shard(path, size // shards)
            self.store.upload("models", f"{name}/{path.name}", path)
            path.unlink()
        return f"s3://models/{name}"

    def sent_bytes(self) -> int:
        link = json.loads(rig.run("ip", "-n", f"chunkd-n{self.place.number}", "-s", "-j", "link", "show", "eth0"))
        return int(link[0]["stats64"]["tx"]["bytes"])

    def timed(self, action: Callable[[Node], object], nodes: list[Node]) -> Run:
        """The time until the last node has finished, and the bytes that have left the store."""
        os.sync()
        before, start = self.sent_bytes(), time.monotonic()
        with ThreadPoolExecutor(len(nodes)) as pool:
            list(pool.map(action, nodes))
        sent = self.sent_bytes() - before
        run = {"seconds": round(time.monotonic() - start, 2), "copies": round(sent / self.size, 4), "bytes": sent}
        rig.say(f"{len(nodes)} of {len(self.nodes)} nodes: {run}")
        return run

    def mount(self, node: Node, reference: str) -> Path:
        target = node.mount_point()
        rig.run(*node.command("mount", reference, target), env=self.environment | self.variables, timeout=1800)
        return target

    def with_chunkd(self, reference: str, nodes: list[Node]) -> Run:
        return self.timed(lambda node: rig.run("sh", "-ec", READ, self.mount(node, reference), timeout=1800), nodes)

    def await_indexer(self, objects: int) -> None:
        log = self.directory / "indexer.log"
        rig.until(900, "the indexer has read the objects", lambda: log.read_text().count("object read") >= objects)

    @contextlib.contextmanager
    def rival(self, name: str, code: str, reference: str, node: Node) -> Iterator[Callable[[], None]]:
        target = node.directory / "download"
        variables = self.variables | RIVAL_SETTINGS | {"PYTHONPATH": str(self.tools / "rivals" / name)}
        command = node.client(self.tools / "loaders/bin/python3", "-c", code, reference, target, self.size, **variables)
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            def load() -> None:
                errors = process.communicate(b"\n", timeout=1800)[1]
                if process.returncode:
                    raise rig.Failed(f"{name} has failed: {errors.decode()[-2000:]}")

            try:
                if process.stdout:
                    process.stdout.readline()
                yield load
            finally:
                process.kill()
                shutil.rmtree(target, ignore_errors=True)

    def with_rival(self, name: str, code: str, reference: str, nodes: list[Node]) -> Run:
        with contextlib.ExitStack() as stack:
            loads = {node: stack.enter_context(self.rival(name, code, reference, node)) for node in nodes}
            return self.timed(lambda node: loads[node](), nodes)


def measure(bench: Bench, is_minio: bool = False) -> None:
    with BucketCluster(NODES, prepare("store", "loaders", "rivals")) as cluster:
        cluster.start(is_minio)
        # The three sides need 13 minutes for eight nodes, which the link decides, so only the first round has them.
        has_eight = bench.round == 0
        alone, together = (cluster.publish(name, SIZE, SHARDS) for name in ("alone", "together"))
        cluster.script("scenarios/rate", cluster.place.number, "1gbit")
        first, later = cluster.nodes[:1], cluster.nodes[1:2]
        ours = {"first": cluster.with_chunkd(alone, first)}
        cluster.await_indexer(SHARDS)
        ours |= {"second pod": cluster.with_chunkd(alone, first), "later": cluster.with_chunkd(alone, later)}
        for node in first + later:
            node.clear()
        if has_eight:
            ours["eight"] = cluster.with_chunkd(together, cluster.nodes)
            for node in cluster.nodes:
                node.clear()
        for name, code in (("kserve", KSERVE), ("runai", RUNAI)):
            one = cluster.with_rival(name, code, together, first)
            for case, run in ours.items():
                bench.record(f"{case} {name}", run, cluster.with_rival(name, code, together, cluster.nodes) if case == "eight" else one)


def slow_down(bench: Bench) -> None:
    """Four nodes, and three seconds of SlowDown from each step of a mount. The step with the most copies counts."""
    with BucketCluster(4, prepare("store", "loaders", "rivals"), SMALL_SIZE) as cluster:
        cluster.start(is_minio=True, is_throttled=True)
        runs: list[Run] = []
        for moment, begins in MOMENTS.items():
            reference = cluster.publish(f"model-{moment}", SMALL_SIZE, SMALL_SHARDS)
            cluster.front.faults.before = Outage(begins, 3)
            runs.append(cluster.with_chunkd(reference, cluster.nodes))
            for node in cluster.nodes:
                node.clear()
        worst = max(runs, key=lambda run: run["copies"])
        for name, code in (("kserve", KSERVE), ("runai", RUNAI)):
            cluster.front.faults.before = Outage(MOMENTS["download"], 3)
            try:
                bench.record(name, worst, cluster.with_rival(name, code, reference, cluster.nodes))
            except rig.Failed as error:
                rig.say(str(error))
                bench.record(name, worst)


def peak_memory(bench: Bench) -> None:
    """The node is new at the first size, so the second peak includes the first."""
    with BucketCluster(1, prepare("store")) as cluster:
        cluster.start()
        peaks: list[Run] = []
        for size in (2 * 10**9, 20 * 10**9):
            cluster.mount(cluster.nodes[0], cluster.publish(f"model{size}", size, 5))
            peaks.append({"peak_bytes": memory(cluster.nodes[0])})
            cluster.nodes[0].clear()
        bench.record("memory", peaks[1], peaks[0])
