"""The published results, and how each is taken from the samples in Benchmarks/results."""

import functools
import json
import statistics
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

RESULTS = Path(__file__).resolve().parent / "results"
IMAGES = {"python": "Python", "node": "Node.js", "jvm": "JVM"}
# These run in virtual time, so a busy machine cannot change their results.
SIMULATED = {"gossip", "simulated-fleet"}


@functools.cache
def stored(name: str) -> dict[str, Any]:
    """Empty if it has not been run."""
    path = RESULTS / f"{name}.json"
    return dict(json.loads(path.read_text(encoding="utf-8"))) if path.exists() else {}


def refusal(name: str) -> str | None:
    """Why the stored results of a section must not be published."""
    found = stored(name)
    # Tests/Chaos/kills writes `passed`.
    if found.get("failed") or not found.get("passed", True):
        return "a round failed"
    return "other programs were using the CPUs" if found.get("busy") and name not in SIMULATED else None


def section(name: str) -> dict[str, Any]:
    """Empty if it has not been run, or is refused."""
    return {} if refusal(name) else stored(name)


@dataclass(frozen=True)
class Unit:
    name: str
    scale: float
    digits: int

    def number(self, value: float) -> str:
        return f"{value / self.scale:,.{self.digits}f}"

    def text(self, value: float) -> str:
        return f"{self.number(value)} {self.name}".rstrip()


SECONDS, MICROSECONDS, MIB = Unit("s", 1, 2), Unit("µs", 1, 1), Unit("MiB", 1 << 20, 0)
COPIES, PERCENT, RATE = Unit("copies", 1, 2), Unit("%", 1, 2), Unit("B/s", 1, 0)
MILLISECONDS = Unit("ms", 0.001, 0)
FINE_COPIES, COUNT = Unit("copies", 1, 3), Unit("", 1, 0)


@dataclass(frozen=True)
class Row:
    title: str
    section: str
    sample: str
    key: str = "seconds"
    unit: Unit = SECONDS

    def runs(self, side: str = "chunkd") -> list[dict[str, Any]]:
        """`side` is `chunkd`, `baseline` or, in the cloud sections, `default`."""
        samples = section(self.section).get("samples", {}).get(self.sample, [])
        return [sample[side] for sample in samples if self.key in (sample.get(side) or {})]

    def values(self, side: str = "chunkd") -> list[float]:
        return [run[self.key] for run in self.runs(side)]

    def median(self, side: str = "chunkd") -> float:
        return statistics.median(self.values(side))


def by_role(name: str, sample: str, *roles: str) -> list[Row]:
    titles = {"agent": "the agent", "gate": "chunkgate and chunksnap", "peers": "the peer", "indexer": "the indexer",
              "registry": "the registry", "others": "containerd, the program and the kernel"}
    return [Row(f"Of that, {titles[role]}", name, sample, f"{role}_cpu_seconds") for role in roles]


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

    def starts(self, engine: str) -> list[Row]:
        return [Row(f"{self.title}: {sample} node", self.section(engine), sample) for sample in ("first", "second")]

    def all_starts(self, engine: str) -> list[Row]:
        first, second = self.starts(engine)
        return [first, replace(first, title=f"{self.title}: first node, without the indexer", sample="alone"),
                replace(first, title=f"{self.title}: first node, indexed", sample="indexed"),
                replace(first, title=f"{self.title}: first node, indexed and traced", sample="traced"), second,
                replace(first, title=f"{self.title}: three nodes at once", sample="together"),
                replace(first, title=f"{self.title}: already on the node", sample="warm")]

    def details(self, engine: str) -> list[Row]:
        name = self.section(engine)
        return [
            Row("First node", name, "first"),
            Row("A neighbor's fsync during that start, p99", name, "first", "fsync_p99_seconds", MILLISECONDS),
            Row("CPU time of the machine for that start", name, "first", "cpu_seconds"),
            *by_role(name, "first", "agent", "gate", "indexer", "registry", "others"),
            Row("CPU time of the machine without the indexer", name, "alone", "cpu_seconds"),
            Row("The same if the image has an index", name, "indexed", "cpu_seconds"),
            Row("Traffic until the program is ready, if the image has an index", name, "indexed", "received_bytes", MIB),
            Row("The same with a trace too", name, "traced", "received_bytes", MIB),
            Row("Until the index exists", name, "index"),
            Row("Second node", name, "second"),
            Row("CPU time of the machine for that start", name, "second", "cpu_seconds"),
            *by_role(name, "second", "agent", "gate", "peers", "others"),
            Row("Until it has every chunk", name, "resident"),
            Row("Until it has verified the whole image", name, "complete"),
            Row("A neighbor's fsync meanwhile, p99", name, "second", "fsync_p99_seconds", MILLISECONDS),
            Row("Its longest fsync", name, "second", "fsync_longest_seconds", MILLISECONDS),
            Row("Registry traffic for both nodes", name, "costs", "copies", COPIES),
            Row("Registry traffic for three nodes at once", name, "together", "copies", COPIES),
            Row("Peak memory: agent", name, "costs", "agent_bytes", MIB),
            Row("Peak memory: chunkgate and chunksnap", name, "costs", "gate_bytes", MIB),
            Row("Peak memory: indexer", name, "costs", "indexer_bytes", MIB),
        ]


PYTHON = CloudCase("Python", "python")
TORCH = CloudCase("PyTorch", "torch")
TORCH_ON_CLOUD_DISK = CloudCase("PyTorch, cloud disk", "torch", has_cloud_disk=True)
NODE, JVM = CloudCase("Node.js", "node"), CloudCase("JVM", "jvm")
# Images that chunkd was not tuned to.
FURTHER_CASES = [CloudCase(title + (", Docker" if uses_docker else ""), image, uses_docker=uses_docker)
                 for image, title in {"static": "A static program", "database": "PostgreSQL", "layered": "Flask in 40 layers"}.items()
                 for uses_docker in (False, True)]
CLOUD_CASES = [NODE, JVM, PYTHON, TORCH, TORCH_ON_CLOUD_DISK, *FURTHER_CASES]
# The README's starts.
HEADLINES = {"PyTorch with CUDA (3 GB)": TORCH, "Python with SciPy": PYTHON, "a JVM": JVM, "Node.js": NODE}
CLOUD_ENGINES = ["fanotify", "loop"]


def copies(title: str, sample: str) -> Row:
    return Row(title, "eight-nodes", sample, "copies", COPIES)


def builds(name: str) -> str:
    """How much of the history a section has played."""
    return f"{min(Row('', name, 'month', 'builds').values(), default=100)} builds"


def traffic(title: str, name: str, key: str = "copies") -> Row:
    return Row(f"Registry traffic for {builds(name)}, {title}", name, "month", key, COPIES)


def safety(name: str) -> list[Row]:
    """Of a history with nights."""
    return [failures(name), Row("Requests without access", name, "month", "requests_without_access", COUNT),
            Row("Those that succeed", name, "month", "granted_without_access", COUNT)]


def failures(name: str) -> Row:
    return Row("Failed pulls, failed reads and wrong files", name, "month", "failures", COUNT)


SLOW_LINKS = Row("Python from a peer, when every link has 200 Mbit/s", "slow-links", "later")
BUILDS = [Row(f"Eight steps on a base of 30,000 files, `{engine}`", "builds", engine) for engine in CLOUD_ENGINES]
EIGHT_NODES = [copies("Indexed, registry at 50 ms", "distant"), copies("Indexed, registry nearby", "near"),
               copies("No index, registry at 50 ms", "unindexed")]
MODELS = [Row("First node, from the Hub", "model", "first"), Row("Later node, from a peer", "model", "later"),
          *(Row(f"{size} in five shards, until it is verified", "large-model", size) for size in ("2 GB", "20 GB"))]
MODEL_SIZES = {"model-90mb": "90 MB", "model-20gb": "20 GB"}
INTERFACES = [Row(f"{size} by {way}, {title}, until it is read", name, f"{interface} {node}")
              for name, size in MODEL_SIZES.items()
              for interface, way in {"mount": "`mount`", "volume": "a volume", "service": "the Hub service"}.items()
              for node, title in {"first": "from the Hub", "later": "from a peer"}.items()]
LARGE_MODELS = [
    Row("Traffic from the Hub for 20 GB, with five agent kills and a two-minute outage", "large-model", "disturbed", "copies",
        FINE_COPIES),
    Row("`resolve` calls per file, with URLs that are bound to a range", "large-model", "20 GB", "calls", COUNT),
    Row("Peak memory of the daemons for 20 GB", "large-model", "memory", "peak_bytes", MIB),
    Row("The same for 20 GB from a bucket", "bucket-memory", "memory", "peak_bytes", MIB),
    Row("Traffic from the Hub when eight nodes run `from_pretrained` at once", "hub-service", "eight", "copies", FINE_COPIES),
]
BUCKET_STORES = {"buckets": "SeaweedFS", "buckets-minio": "MinIO"}
BUCKET_RIVALS = {"kserve": "KServe", "runai": "Run:ai"}
BUCKETS = [
    *(Row(f"{title} with {store}, beside {rival}", section, f"{sample} {name}")
      for section, store in BUCKET_STORES.items()
      for sample, title in {"first": "First node", "later": "Later node", "eight": "Eight new nodes at once"}.items()
      for name, rival in BUCKET_RIVALS.items()),
    *(Row(f"Traffic from {store} for eight nodes, beside KServe", section, "eight kserve", "copies", COPIES)
      for section, store in BUCKET_STORES.items()),
    *(Row(f"Traffic from MinIO for four nodes, with 3 s of SlowDown, beside {rival}", "buckets-slowdown", name, "copies", COPIES)
      for name, rival in BUCKET_RIVALS.items()),
    Row("Traffic from the bucket for a second mount on a node, beside KServe", "buckets", "second pod kserve", "bytes", MIB),
]
READS = [
    Row("Complete image: read every file from disk", "reads", "complete"),
    Row("Complete image: stat and open one file, cached", "reads", "open", "microseconds", MICROSECONDS),
    Row("Incomplete image: random 4 KiB read from disk", "reads", "incomplete", "microseconds", MICROSECONDS),
]
EIGHT_SERVICES = Row("Page cache, eight services on one base", "page-cache", "complete fanotify", "bytes", MIB)
FROM_A_PEER = Row("Traffic from a peer in another zone", "costs", "from a peer", "received_bytes", MIB)
COSTS = [
    FROM_A_PEER,
    Row("Disk space for the image", "costs", "image", "disk_bytes", MIB),
    Row("Rebuilt layer: disk space", "costs", "rebuilt", "disk_bytes", MIB),
    Row("Rebuilt layer: traffic", "costs", "rebuilt", "received_bytes", MIB),
]
DELTAS = [
    Row(title, "deltas", sample, "copies", FINE_COPIES)
    for title, sample in [("The same wheels installed again", "wheels-again"), ("Ten Debian packages updated", "debian-updated"),
                          ("Patch releases of eight wheels", "wheels-patched"),
                          ("The same wheels, no index, four nodes prefetch at once", "rollout")]
]
THROUGHPUT = [
    *(Row(f"512 MiB at 50 ms, by {way}", "large-file", sample)
      for way, sample in [("read(2)", "read"), ("mmap", "mmap"), ("16 threads", "threads")]),
    Row("The same by `chunkctl prefetch`", "large-file", "prefetch"),
    Row("CPU per GiB apart from hashing", "cpu", "read", "without_hash"),
    Row("512 MiB of incompressible data from a peer", "incompressible", "read"),
    Row("A layer in parallel ranges through the mirror", "mirror", "ranges"),
]
DAEMONS = [
    Row("Memory, idle", "idle", "idle", "rss_bytes", MIB),
    Row("CPU, idle, of one core", "idle", "idle", "cpu_percent", PERCENT),
    Row("Idle traffic per node, 10,000 simulated nodes", "gossip", "idle", "bytes_per_second", RATE),
    Row("Their memory for members and content", "gossip", "idle", "memory_bytes", MIB),
]
MONTH = traffic("per layer that no running node had", "fleet")
FLEET = [
    MONTH,
    failures("fleet"),
    Row("First start of a new build on an empty node", "fleet-start", "first start"),
    Row("Registry traffic, 1,000 simulated nodes", "simulated-fleet", "simulated", "registry copies", COPIES),
]
MIRROR_TORCH = Row("PyTorch from a peer, cloud disk", "mirror-torch", "second")
MIRROR_ONLY = [
    traffic("per layer that no running node had", "fleet-mirror"),
    failures("fleet-mirror"),
    Row("Registry traffic when eight nodes pull a layer that takes two minutes", "mirror-slow-layer", "eight", "copies", COPIES),
    MIRROR_TORCH,
    Row("Registry traffic for that pull", "mirror-torch", "second", "copies", COPIES),
    Row("The same pull, where containerd discards its layers", "mirror-torch-discarded", "second"),
    Row("Memory of the agent, idle", "mirror-torch", "memory", "idle_bytes", MIB),
    Row("Its peak, on the node that needed more", "mirror-torch", "memory", "peak_bytes", MIB),
    Row("Peak memory of the relay", "mirror-torch", "memory", "relay_bytes", MIB),
]
RETAINED = traffic("with a full budget", "fleet-retained")
AMPLE = traffic("with a budget that never fills", "fleet-ample")
OF_BEST = Row("That traffic ÷ the least possible", "fleet-retained", "month", "of_best", Unit("", 1, 2))
MORNINGS = Row("Morning starts of a current build that need no layer from the registry", "fleet-retained", "month",
               "from_holders_percent", Unit("%", 1, 0))
UNRETAINED = traffic("without retention", "fleet-nights")
UNRETAINED_FLOOR = traffic("the least possible without retention (computed)", "fleet-retained", "unretained_copies")
RETENTION = [
    UNRETAINED, UNRETAINED_FLOOR, traffic("the least possible with a full budget (computed)", "fleet-retained", "best_copies"),
    RETAINED, OF_BEST, MORNINGS, *safety("fleet-retained"),
    traffic("the least possible with half that budget (computed)", "fleet-tight", "best_copies"),
    traffic("with half that budget", "fleet-tight"), replace(OF_BEST, section="fleet-tight"), replace(MORNINGS, section="fleet-tight"),
    *safety("fleet-tight"),
    AMPLE, replace(MORNINGS, section="fleet-ample"), *safety("fleet-ample"),
    Row("Disk space on the holders, per retained byte", "fleet-ample", "month", "stored_copies", COPIES),
    Row("PyTorch after `chunkctl retain --wait`", "retained-torch", "prepared"),
    Row("PyTorch on the first node of the morning", "retained-torch", "morning"),
]
LARGE_LAYERS = [
    Row("Registry traffic for a 4 GiB zstd layer on four nodes", "large-zstd", "zstd", "copies", COPIES),
    Row("Peak memory of one node and the indexer for a 20 GiB gzip layer", "large-memory", "memory", "peak_bytes", MIB),
]
PEER_FAULTS = [
    Row("A later mount beside a peer that has the image but drops large packets", "peer-faults", "large-packets"),
    Row("Bytes from the registry in the minute after a firewall forgets all connections", "peer-faults", "firewall", "percent", PERCENT),
    Row("Of a node's eight images, those from the registry after its clock was corrected", "peer-faults", "clock", "images", COUNT),
    *(Row(f"Read of 64 MiB that only a peer at 8 Mbit/s has, {kind} image", "peer-faults", f"slow-{kind}")
      for kind in ("native", "indexed")),
    *(Row(f"Registry traffic for eight nodes in two distant zones, {kind} image", "lossy-zones", f"zones-{kind}", "copies", COPIES)
      for kind in ("native", "indexed")),
]
NEW_NODES = [
    Row(title, "new-nodes", sample)
    for title, sample in [("Node image and startup taint", "node-image-taint"), ("Startup taint", "taint"),
                          ("Startup taint, 70 images on the node", "preloaded"), ("Node image without the taint", "node-image"),
                          ("Neither", "neither")]
]


def registry_copies(row: Row) -> Row:
    """Of one of NEW_NODES."""
    return replace(row, key="copies", unit=FINE_COPIES)


def failed_pulls(row: Row) -> Row:
    return replace(row, key="failed_pulls", unit=COUNT)


# By the name of its block in docs/performance.md: the headings of the two sides, and the rows.
MAIN_TABLES = {
    "slow-links": ("chunkd", "containerd", [SLOW_LINKS]),
    "builds": ("chunkd", "overlayfs", BUILDS),
    "models": ("chunkd", "`hf download`", MODELS + INTERFACES),
    "buckets": ("chunkd", "Without chunkd", BUCKETS),
    "costs": ("chunkd", "overlayfs", COSTS),
}
# The same for docs/reference/results.md.
FURTHER_TABLES = {
    "nodes": ("chunkd", "overlayfs", EIGHT_NODES),
    "fleet": ("chunkd", "containerd", FLEET),
    "mirror-only": ("chunkd", "containerd alone", MIRROR_ONLY),
    "retention": ("chunkd", "containerd alone", RETENTION),
    "holders": ("Four holders", "One holder", [Row("Mount and read a 1 GB model", "retained-model", "read")]),
    "large-layers": ("chunkd", "With 2 GiB", LARGE_LAYERS),
    "peer-faults": ("With the fault", "Without it", PEER_FAULTS),
    "large-models": ("chunkd", "With 2 GB", LARGE_MODELS),
    "reads": ("chunkd", "overlayfs", READS),
    "deltas": ("chunkd", "Plain pulls", DELTAS),
    "throughput": ("chunkd", "Baseline", THROUGHPUT),
    "daemons": ("chunkd", "containerd", DAEMONS),
}
