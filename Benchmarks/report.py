"""Prints measurements as they are made."""

import json
import statistics
from collections.abc import Sequence
from typing import Any

import rig

Run = dict[str, Any]


def show(label: str, run: Run) -> Run:
    rig.say(f"   {label}: {json.dumps(run, ensure_ascii=False)}")
    return run


def median(runs: Sequence[Run], key: str) -> float:
    return float(statistics.median(run[key] for run in runs))


def result(name: str, measured: float, target: str, note: str) -> None:
    """`target` is `≤` or `≥`, a number and optionally a unit."""
    relation, bound, *_ = target.split()
    is_met = measured <= float(bound) if relation == "≤" else measured >= float(bound)
    print(f"{name}: {measured:.2f} ({note}); target {target}: {'met' if is_met else 'missed'}", flush=True)
