"""Draws docs/performance.svg."""

from dataclasses import replace
from html import escape

import rows
from rows import Row

WIDTH, MARGIN, BARS_LEFT, LONGEST_BAR, BAR_HEIGHT = 760, 20, 340, 270, 14
BASELINE, CHUNKD, TEXT, MUTED = "#8c959f", "#0969da", "#1f2328", "#59636e"
# The title, the baseline's name and the rows.
PANELS = [
    ("Time from pull to first output of a large image", "containerd", rows.TORCH.starts("fanotify")),
    ("The same for a small image", "containerd", rows.NODE.starts("fanotify")),
    ("Cost: CPU time of the first pull, with the indexer", "containerd",
     [replace(rows.PYTHON.starts("fanotify")[0], title="Python", key="cpu_seconds")]),
    ("Cost: network traffic", "containerd", [rows.FROM_A_PEER]),
]


def text(x: float, y: float, words: str, size: int = 13, color: str = TEXT, weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-size="{size}" font-weight="{weight}" fill="{color}">{escape(words)}</text>'


def panel(top: int, title: str, baseline: str, measured: list[Row]) -> tuple[list[str], int]:
    """The elements of one bar chart, and the y coordinate below it."""
    elements = [text(MARGIN, top, title, size=15, weight="bold")]
    scale = LONGEST_BAR / max(row.median(side) for row in measured for side in ("baseline", "chunkd"))
    y = top + 12
    for row in measured:
        elements.append(text(MARGIN, y + BAR_HEIGHT + 5, row.title))
        for name, value, color in ((baseline, row.median("baseline"), BASELINE), ("chunkd", row.median(), CHUNKD)):
            length = value * scale
            elements.append(f'<rect x="{BARS_LEFT}" y="{y}" width="{length:.1f}" height="{BAR_HEIGHT}" fill="{color}"/>')
            label = f"{row.unit.text(value)} {name}"
            elements.append(text(BARS_LEFT + length + 6, y + 11, label, size=12, color=CHUNKD if name == "chunkd" else MUTED))
            y += BAR_HEIGHT + 1
        y += 7
    return elements, y


def chart() -> str:
    elements, bottom = [], 8
    for title, baseline, wanted in PANELS:
        if measured := [row for row in wanted if row.values()]:
            bars, bottom = panel(bottom + 24, title, baseline, measured)
            elements += bars
    note = "Shorter is better. Medians; all nodes share one machine."
    height = bottom + 30
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        ' role="img" font-family="Helvetica, Arial, DejaVu Sans, sans-serif">',
        "<title>Measured results of chunkd beside their baselines</title>",
        # An opaque background keeps the chart legible on light and dark pages.
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#ffffff" stroke="#d1d9e0"/>',
    ]
    return "\n".join([*head, *elements, text(MARGIN, bottom + 14, note, size=12, color=MUTED), "</svg>", ""])
