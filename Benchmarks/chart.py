"""Draws docs/performance.svg."""

from html import escape

import rows
from rows import Row

WIDTH, MARGIN, LONGEST_BAR, BAR_HEIGHT = 880, 20, 170, 14
# Where the bars of the two columns begin.
COLUMNS = (180, 530)
TEXT, MUTED = "#1f2328", "#59636e"
COLORS = {"chunkd": "#0969da", "baseline": "#6e7781", "default": "#afb8c1"}
STARTS = {"second": "Start on a later node, from a peer", "first": "Start on the first node, without an index"}


def text(x: float, y: float, words: str, size: int = 12, color: str = TEXT, weight: str = "normal") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" font-size="{size}" font-weight="{weight}" fill="{color}">{escape(words)}</text>'


def bars(x: int, top: int, row: Row, names: dict[str, str], longest: float) -> list[str]:
    """One for each side in `names` that is measured. The value `longest` gets the full length."""
    elements = []
    for number, side in enumerate(filter(row.values, names)):
        y, length = top + number * (BAR_HEIGHT + 1), max(1, LONGEST_BAR * row.median(side) / longest)
        color, weight = (COLORS[side], "bold") if side == "chunkd" else (MUTED, "normal")
        elements += [f'<rect x="{x}" y="{y}" width="{length:.1f}" height="{BAR_HEIGHT}" fill="{COLORS[side]}"/>',
                     text(x + length + 6, y + 11, f"{row.text(side)} {names[side]}", color=color, weight=weight)]
    return elements


def chart() -> str:
    elements, y = [], 12
    names = {"chunkd": "chunkd", "baseline": "fastest containerd", "default": "default containerd"}
    if cases := {title: case for title, case in rows.HEADLINES.items() if case.start("first").values()}:
        elements += [text(x, y + 18, title, 14, weight="bold") for x, title in zip(COLUMNS, STARTS.values(), strict=True)]
        y += 32
    for title, case in cases.items():
        starts = [case.start(sample) for sample in STARTS]
        longest = max(row.median(side) for row in starts for side in names if row.values(side))
        elements += [text(MARGIN, y + 18, title, 13), text(MARGIN, y + 34, case.size(), color=MUTED)]
        for x, row in zip(COLUMNS, starts, strict=True):
            elements += bars(x, y, row, names, longest)
        y += 58
    traffic = {"A rebuilt layer, with a pipeline's index": rows.REBUILT, "A month's registry traffic": rows.MONTH}
    if traffic := {title: row for title, row in traffic.items() if row.values()}:
        for x, (title, row) in zip(COLUMNS, traffic.items(), strict=False):
            elements.append(text(x, y + 18, title, 14, weight="bold"))
            elements += bars(x, y + 32, row, {"chunkd": "chunkd", "baseline": "containerd"}, max(row.median(), row.median("baseline")))
        y += 74
    note = "Shorter is better. Each image has its own scale. All nodes share one machine. The starts use the fanotify engine."
    height = y + 30
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"',
        ' role="img" font-family="Helvetica, Arial, DejaVu Sans, sans-serif">',
        "<title>Start times and traffic of chunkd beside containerd</title>",
        # An opaque background keeps the chart legible on light and dark pages.
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#ffffff" stroke="#d1d9e0"/>',
    ]
    return "\n".join([*head, *elements, text(MARGIN, y + 14, note, color=MUTED), "</svg>", ""])
