"""The published results, and how each is taken from the samples in Benchmarks/results."""

import functools
import json
import math
import statistics
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

RESULTS = Path(__file__).resolve().parent / "results"
IMAGES = {"python": "Python", "node": "Node.js", "jvm": "JVM"}
FASTEST = "the fastest containerd"


@functools.cache
def stored(name: str) -> dict[str, Any]:
    """Empty if it has not been run."""
    path = RESULTS / f"{name}.json"
    return dict(json.loads(path.read_text(encoding="utf-8"))) if path.exists() else {}


def refusal(name: str) -> str | None:
    """Why the stored results of a section must not be published."""
    if stored(name).get("failed"):
        return "a round failed"
    return "other programs or virtual machines were using the CPUs" if stored(name).get("busy") else None


def section(name: str) -> dict[str, Any]:
    """Empty if it has not been run, or is refused."""
    return {} if refusal(name) else stored(name)


def release(name: str) -> str:
    """The version of chunkd that a section has measured."""
    return str(section(name)["chunkd"]).partition(" at ")[0].removeprefix("chunkd ")


@dataclass(frozen=True)
class Unit:
    name: str
    scale: float
    digits: int

    def text(self, value: float) -> str:
        return f"{value / self.scale:,.{self.digits}f} {self.name}"


SECONDS, MICROSECONDS, MIB, COPIES = Unit("s", 1, 2), Unit("µs", 1, 0), Unit("MiB", 1 << 20, 0), Unit("copies", 1, 2)


@dataclass(frozen=True)
class Row:
    title: str
    section: str
    sample: str
    key: str = "seconds"
    unit: Unit = SECONDS
    rival: str = FASTEST
    # A baseline that is computed from chunkd's own run, and stored there under this key.
    computed: str | None = None

    def values(self, side: str = "chunkd") -> list[float]:
        """`side` is `chunkd`, `baseline` or, in the cloud sections, `default`."""
        side, key = ("chunkd", self.computed) if side == "baseline" and self.computed else (side, self.key)
        samples = section(self.section).get("samples", {}).get(self.sample, [])
        return [sample[side][key] for sample in samples if key in (sample.get(side) or {})]

    def median(self, side: str = "chunkd") -> float:
        return statistics.median(self.values(side))

    def text(self, side: str = "chunkd") -> str:
        return self.unit.text(self.median(side)) if self.values(side) else ""

    def ratio(self) -> float | None:
        return self.median() / self.median("baseline") if self.values() and self.values("baseline") else None

    def release(self) -> str:
        return release(self.section)


@dataclass(frozen=True)
class CloudCase:
    title: str
    image: str
    has_cloud_disk: bool = False
    uses_docker: bool = False

    @property
    def is_ordinary(self) -> bool:
        """Such images are also started with an index, and on several nodes at once."""
        return self.image in IMAGES

    def section(self, engine: str) -> str:
        return f"cloud-{self.image}{'-disk' if self.has_cloud_disk else ''}{'-docker' if self.uses_docker else ''}-{engine}"

    def start(self, sample: str, engine: str = "fanotify") -> Row:
        title = f"{self.title}: {STARTS[sample].lower()}" + ("" if engine == "fanotify" else f", `{engine}` engine")
        return Row(title, self.section(engine), sample, rival="Docker alone" if self.uses_docker else FASTEST)

    def size(self) -> str:
        """Of the compressed image."""
        sizes = [row.text() for engine in CLOUD_ENGINES if (row := Row("", self.section(engine), "first", "image_bytes", MIB)).values()]
        return sizes[0] if sizes else ""


# By the name of their sample.
STARTS = {"second": "Later node", "traced": "First node, index and trace", "indexed": "First node, index", "first": "First node, no index",
          "together": "Three nodes at once"}
# By the prefix of their keys, from roles.py.
ROLES = {"agent": "Agent", "gate": "chunkgate, chunksnap", "peers": "Peer", "indexer": "Indexer", "registry": "Registry", "others": "Rest"}
TORCH = CloudCase("PyTorch", "torch")
TORCH_ON_CLOUD_DISK = CloudCase("PyTorch on a cloud disk", "torch", has_cloud_disk=True)
PYTHON, JVM, NODE = (CloudCase(IMAGES[image], image) for image in ("python", "jvm", "node"))
# The README's starts.
HEADLINES = {"PyTorch with CUDA": TORCH, "Python with SciPy": PYTHON, "Java with Tomcat": JVM, "Node.js with Express": NODE}
FURTHER_CASES = [TORCH_ON_CLOUD_DISK, *(
    CloudCase(title + (" by Docker" if uses_docker else ""), image, uses_docker=uses_docker)
    for image, title in {"static": "A static program", "database": "PostgreSQL", "layered": "Flask in 40 layers"}.items()
    for uses_docker in (False, True))]
CLOUD_CASES = [*HEADLINES.values(), *FURTHER_CASES]
CLOUD_ENGINES = ["fanotify", "loop"]
CPU = [replace(row, title=f"CPU time for {row.title}", key="cpu_seconds")
       for case in (TORCH, NODE) for row in (case.start("second"), case.start("first"))]

# Benchmarks/run-kubernetes measures all of these.
NEW_NODES = [Row(f"New Kubernetes node {title}", "new-nodes", way) for way, title in {
    "node-image-taint": "with the startup taint, from a node image", "taint": "with the startup taint",
    "preloaded": "with the startup taint and 70 images", "node-image": "from a node image", "neither": "without the startup taint"}.items()]
OTHER_STARTS = [
    Row("Python from a peer, on links of 200 Mbit/s", "slow-links", "later"),
    *(row for row in NEW_NODES if row.sample in ("taint", "neither")),
    Row("Mirror-only mode: PyTorch from a peer, on a cloud disk", "mirror-torch", "second"),
    Row("A CI job's pull of 200 MiB from the mirror service's cache", "mirror-service", "warm", rival="a local registry proxy"),
]


def history(title: str, name: str, rival: str = "containerd", computed: str = "plain_bytes") -> Row:
    builds = min(Row("", name, "month", "builds").values(), default=0)
    return Row(title.format(builds=f"{builds} builds"), name, "month", "registry_bytes", MIB, rival, computed)


def beside_best_rival(title: str, name: str, sample: str, key: str = "seconds", unit: Unit = SECONDS) -> Row:
    rivals = {"kserve": "KServe", "runai": "Run:ai"}
    found = [Row(title, name, f"{sample} {suffix}".strip(), key, unit, rival) for suffix, rival in rivals.items()]
    return min(found, key=lambda row: row.median("baseline") if row.values("baseline") else math.inf)


MONTH = history("Registry traffic for a month of {builds}", "fleet")
REBUILT = Row("Download of a rebuilt layer with the same libraries and a pipeline's index", "costs", "rebuilt", "received_bytes", MIB,
              "containerd")
TRAFFIC = [
    MONTH,
    history("That month in mirror-only mode, {builds}", "fleet-mirror"),
    history("Workers scale to zero every night, {builds}, with retention", "fleet-retained"),
    replace(history("Retention with half that budget, {builds}", "fleet-tight", "the best possible choice", "best_copies"),
            key="copies", unit=COPIES),
    Row("Eight nodes start Node.js at once, without an index", "eight-nodes", "unindexed", "copies", COPIES, "containerd"),
    REBUILT,
    Row("Download of an indexed layer with patch releases of eight wheels", "deltas", "wheels-patched", "copies", COPIES, "containerd"),
]

MODEL_SIZES = {"model-90mb": "90 MB", "model-20gb": "20 GB"}
INTERFACES = {"mount": "`mount`", "volume": "a volume", "service": "the Hub service"}
# The rows of a later node and of the first one, by the model and its interface.
MODELS = {
    title: [Row(f"A model of {title}: {node} node", name, f"{prefix}{node}", rival="`hf download`") for node in ("later", "first")]
    for title, name, prefix in [
        ("1 GB by `mount`", "model", ""),
        *((f"{size} by {way}", name, f"{interface} ") for name, size in MODEL_SIZES.items() for interface, way in INTERFACES.items())]}
# The rows of a later node, the first one and eight at once, by the store.
BUCKETS = {
    store: [beside_best_rival(f"A model of 4 GB from {store}: {nodes}", name, sample)
            for sample, nodes in {"later": "later node", "first": "first node", "eight": "eight nodes at once"}.items()]
    for name, store in {"buckets": "SeaweedFS", "buckets-minio": "MinIO"}.items()}
THROTTLED = [beside_best_rival("Traffic from MinIO for four nodes, with 3 s of `SlowDown`", "buckets-slowdown", "", "copies", COPIES)]

COSTS = [
    Row("Disk space for the Python image", "costs", "image", "disk_bytes", MIB, "overlayfs"),
    Row("Memory of the idle daemons, in addition to containerd's", "idle", "idle", "rss_bytes", MIB, "containerd"),
    Row("Random read of 4 KiB from disk, until the image is complete", "reads", "incomplete", "microseconds", MICROSECONDS, "overlayfs"),
    Row("Cold read of 512 MiB from a registry at 50 ms", "large-file", "read", rival="a minimal C program"),
    Row("Docker build of eight steps on a base of 30,000 files", "builds", "fanotify", rival="overlayfs"),
]

# Every comparison with a real alternative, in groups of similar results. The README names the worst loss of each group.
COMPARISONS = [
    *([case.start(sample, engine) for case in CLOUD_CASES for engine in CLOUD_ENGINES] for sample in STARTS),
    *([row] for row in OTHER_STARTS),
    [row for found in MODELS.values() for row in found],
    [row for found in BUCKETS.values() for row in found],
    [row for row in TRAFFIC + THROTTLED if row.section != "fleet-tight"],
    CPU,
    *([row] for row in COSTS if row.section != "large-file"),
]
SECTIONS = sorted({row.section for found in [*COMPARISONS, TRAFFIC, COSTS] for row in found})
