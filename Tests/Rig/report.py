"""Collects and prints the results."""

import json
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import rig

Run = dict[str, Any]


def show(label: str, run: Run) -> Run:
    """Prints one measurement as soon as it is made."""
    rig.say(f"   {label}: {json.dumps(run, ensure_ascii=False)}")
    return run


def median(runs: Sequence[Run], key: str) -> float:
    return float(statistics.median(run[key] for run in runs))


class Report:
    def __init__(self) -> None:
        self.rows: list[dict[str, Any]] = []

    def add(self, name: str, measured: float, target: str, note: str = "", **details: Any) -> None:
        """`target` is `≤` or `≥`, a number and optionally a unit."""
        relation, bound, *unit = target.split()
        holds = measured <= float(bound) if relation == "≤" else measured >= float(bound)
        text = " ".join([f"{measured:.2f}", *unit, *([f"({note})"] if note else [])])
        self.rows.append({"name": name, "measured": measured, "text": text, "target": target, "holds": holds, "details": details})
        rig.say(self.line(self.rows[-1]))

    def add_ratio(self, name: str, target: str, key: str, unit: str, chunkd: Sequence[Run], baseline: Sequence[Run],
                  **details: Any) -> None:
        """The median of the rounds' ratios, followed by the median of each side."""
        ratio = statistics.median(ours[key] / theirs[key] for ours, theirs in zip(chunkd, baseline, strict=True))
        note = ", ".join(f"{median(side, key):.4g} {unit}" for side in (chunkd, baseline))
        self.add(name, ratio, target, note, chunkd=chunkd, baseline=baseline, **details)

    @staticmethod
    def line(row: dict[str, Any]) -> str:
        return f"{row['name']} | {row['text']} | {row['target']} | {rig.verdict(row)}"

    def table(self) -> str:
        return "\n".join(["name | measured | target | verdict", *map(self.line, self.rows)])

    def save(self, path: Path) -> None:
        """Replaces the rows of the same names in a result file."""
        earlier = json.loads(path.read_text(encoding="utf-8"))["figures"] if path.exists() else []
        rig.keep(list({row["name"]: row for row in earlier + self.rows}.values()), path)
