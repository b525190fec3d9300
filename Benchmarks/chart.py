#!/usr/bin/env python3
"""Draws docs/performance.svg from the result files in this directory."""

import json
from dataclasses import dataclass
from html import escape
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
WIDTH, MARGIN, BARS_LEFT, LONGEST_BAR, BAR_HEIGHT = 760, 20, 250, 350, 18
BASELINE, CHUNKD, TEXT, MUTED = "#8c959f", "#0969da", "#1f2328", "#59636e"
IMAGES = {"python": "Python", "node": "Node.js", "jvm": "JVM"}


@dataclass(frozen=True)
class Comparison:
    """One pair of bars."""

    title: str
    condition: str
    overlayfs: float
    chunkd: float


def rows(file: str) -> list[dict[str, Any]]:
    """The results in a file; none if its benchmark has not been run."""
    path = HERE / file
    return list(json.loads(path.read_text(encoding="utf-8"))["figures"]) if path.exists() else []


def details(file: str, prefix: str) -> dict[str, Any]:
    """The raw measurements of the one result whose name starts with `prefix`."""
    (row,) = (row for row in rows(file) if row["name"].startswith(prefix))
    return dict(row["details"])


def middle(runs: list[dict[str, Any]], key: str) -> float:
    return float(median(run[key] for run in runs))


def start_times() -> list[Comparison]:
    """Seconds from the pull to the container's first output."""
    comparisons = []
    for row in rows("latency-results.json"):
        image, _, figure = row["name"].partition(": ")
        for prefix, title in (("first lazy start", "first start"), ("start on a later node", "later node")):
            if figure.startswith(prefix):
                overlayfs, chunkd = (middle(row["details"][side], "seconds") for side in ("baseline", "chunkd"))
                comparisons.append(Comparison(f"{IMAGES[image]}, {title}", "registry at 50 ms and 1 Gbit/s", overlayfs, chunkd))
    runs = details("ordinary-results.json", "ordinary image of 320 MiB with a lazy index")
    overlayfs, chunkd = (middle(runs[side], "output_after_seconds") for side in ("overlayfs", "chunkd"))
    return [*comparisons, Comparison("Random data, first start", "registry at 200 Mbit/s", overlayfs, chunkd)]


def registry_traffic() -> list[Comparison]:
    """Megabytes that the registry sends to eight nodes. Without chunkd, each node downloads its own copy."""
    alone = details("ordinary-results.json", "ordinary image of 320 MiB with a lazy index")["overlayfs"]
    eight_copies = 8 * middle(alone, "registry_bytes") / 1e6
    comparisons = []
    for title, file, prefix in (
        ("Lazy start, until first output", "ordinary-results.json", "8 nodes start the indexed image"),
        ("Full pull through the mirror", "container-results.json", "8 nodes pull the ordinary image"),
    ):
        sent = middle(details(file, prefix)["together"], "registry_bytes") / 1e6
        comparisons.append(Comparison(title, "registry at 200 Mbit/s", eight_copies, sent))
    return comparisons


def text(x: float, y: float, words: str, size: int = 13, color: str = TEXT, weight: str = "normal") -> str:
    return (
        f'<text x="{x:.0f}" y="{y:.0f}" font-size="{size}" font-weight="{weight}" fill="{color}">{escape(words)}</text>'
    )


def panel(top: int, title: str, comparisons: list[Comparison], value_format: str) -> tuple[list[str], int]:
    """The elements of one bar chart, and the y coordinate below it."""
    elements = [text(MARGIN, top, title, size=15, weight="bold")]
    scale = LONGEST_BAR / max(max(pair.overlayfs, pair.chunkd) for pair in comparisons)
    y = top + 16
    for pair in comparisons:
        elements += [text(MARGIN, y + 15, pair.title), text(MARGIN, y + 32, pair.condition, size=12, color=MUTED)]
        for name, value, color in (("overlayfs", pair.overlayfs, BASELINE), ("chunkd", pair.chunkd, CHUNKD)):
            length = value * scale
            elements.append(
                f'<rect x="{BARS_LEFT}" y="{y}" width="{length:.1f}" height="{BAR_HEIGHT}" fill="{color}"/>'
            )
            label = f"{value_format.format(value)} {name}"
            elements.append(text(BARS_LEFT + length + 6, y + 14, label, color=CHUNKD if name == "chunkd" else MUTED))
            y += BAR_HEIGHT + 2
        y += 12
    return elements, y


def chart() -> str:
    times, bottom = panel(32, "Time from pull to first output, one node", start_times(), "{:.1f} s")
    traffic, bottom = panel(bottom + 24, "Registry traffic, eight nodes at once", registry_traffic(), "{:,.0f} MB")
    notes = [
        "Medians on a 2-CPU machine. Registry traffic with overlayfs is computed as eight single pulls.",
        "At 200 Mbit/s: a 320 MiB image of random data, of which the entrypoint reads 8 %, with background hydration off.",
    ]
    footer = [text(MARGIN, bottom + 12 + 17 * line, note, size=12, color=MUTED) for line, note in enumerate(notes)]
    height = bottom + 46
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        ' role="img" font-family="Helvetica, Arial, DejaVu Sans, sans-serif">',
        "<title>Start time and registry traffic of chunkd and overlayfs</title>",
        # An opaque background keeps the chart legible on light and dark pages.
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#ffffff" stroke="#d1d9e0"/>',
    ]
    return "\n".join([*head, *times, *traffic, *footer, "</svg>", ""])


if __name__ == "__main__":
    (HERE.parent / "docs/performance.svg").write_text(chart(), encoding="utf-8")
