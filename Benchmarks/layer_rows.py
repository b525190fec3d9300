"""The published results about layers: one row for each, with a column for each engine."""

import statistics
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import rows
from rows import MIB, MICROSECONDS, SECONDS, Unit

ENGINES = ("fanotify", "fuse", "loop", "tree")
FINE_MIB, MILLISECONDS = Unit("MiB", 1 << 20, 2), Unit("ms", 1, 1)
Sample = dict[str, Any]


@dataclass(frozen=True)
class LayerRow:
    title: str
    section: str
    # Without the engine's name, which follows it.
    sample: str
    unit: Unit
    # The result and what it is divided by, or 0 if it stands alone.
    pair: Callable[[Sample], tuple[float, float]]

    def medians(self, engine: str) -> list[float]:
        samples = rows.section(self.section).get("samples", {}).get(f"{self.sample} {engine}".strip(), [])
        return [statistics.median(side) for side in zip(*map(self.pair, samples), strict=True)]

    def cell(self, engine: str) -> str:
        if not self.medians(engine):
            return "not measured"
        ours, theirs = self.medians(engine)
        if not theirs:
            return self.unit.text(ours)
        return f"{ours / theirs:.2f} ({self.unit.number(ours)} ÷ {self.unit.text(theirs)})"

    def line(self) -> list[str]:
        return [self.title, *map(self.cell, ENGINES)]


def beside(key: str) -> Callable[[Sample], tuple[float, float]]:
    return lambda sample: (sample["chunkd"][key], sample["baseline"][key])


def growth(side: str, *programs: str) -> Callable[[Sample], tuple[float, float]]:
    def total(sample: Sample, stage: str) -> float:
        return float(sum(sample[side][stage][program] for program in programs))
    return lambda sample: (total(sample, "many"), total(sample, "few"))


def cpu(operation: str) -> list[LayerRow]:
    daemons = ("chunkd", "chunkgate", "chunksnap")
    kinds = [("the three daemons", growth("chunkd", *daemons)), *((name, growth("chunkd", name)) for name in daemons),
             ("containerd", growth("chunkd", "containerd")), ("containerd with overlayfs", growth("baseline", "containerd"))]
    return [LayerRow(f"CPU per {operation}: {name}", "thousand", operation, MILLISECONDS, pair) for name, pair in kinds]


BESIDE_OVERLAYFS = [
    LayerRow("Page cache, eight complete services", "page-cache", "complete", MIB, beside("bytes")),
    LayerRow("The same, right after their start", "page-cache", "complete", MIB, beside("at_once_bytes")),
    LayerRow("The same, a minute after a lazy start", "page-cache", "lazy", MIB, beside("bytes")),
    LayerRow("Working set after reading 100 MB", "page-cache", "working set", MIB, beside("bytes")),
    LayerRow("The same, right after the read", "page-cache", "working set", MIB, beside("at_once_bytes")),
    *(LayerRow(f"1 MiB update, {kind}: {name}", "update", kind, FINE_MIB, beside(key))
      for kind in ("unindexed", "indexed") for name, key in (("downloaded", "received_bytes"), ("stored", "disk_bytes"))),
    LayerRow("40 layers: start", "deep", "", SECONDS, beside("seconds")),
    *(LayerRow(f"40 layers: {name}", "deep", "", MICROSECONDS, beside(f"{key}_microseconds"))
      for name, key in (("first stat of a file", "first_stat"), ("later stat", "stat"), ("open and close", "open"))),
    LayerRow("The first stat in the image's first container", "deep", "first", MICROSECONDS, beside("first_stat_microseconds")),
    LayerRow("Page cache that it adds for all files", "deep", "first", MIB, lambda sample: (sample["chunkd"]["cached_bytes"], 0)),
]
BESIDE_FEW_IMAGES = [
    *cpu("pull"), *cpu("removal"),
    LayerRow("Wait of a blocked read for a new agent", "thousand", "restart", SECONDS, beside("seconds")),
]
# By the name of its block in docs/reference/results.md.
TABLES = {"layers": BESIDE_OVERLAYFS, "thousand": BESIDE_FEW_IMAGES}
HEADINGS = ["Result", *(f"`{engine}`" for engine in ENGINES)]
