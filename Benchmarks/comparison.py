"""The rules of Benchmarks/compare: which differences between the samples of two releases are regressions."""

import math
import re
import statistics
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

# Fewer pairs are too often all worse by chance.
PAIRS = 6
MEBIBYTE = 1 << 20

Name = tuple[str, ...]
Numbers = dict[Name, float]


@dataclass(frozen=True)
class Rule:
    """For the numbers whose key matches, and for which less is better."""

    keys: str
    # For the median of the pairs' ratios.
    limit: float
    # A smaller increase is noise, whatever its ratio. This matters where the old value is nearly zero.
    noise: float = 0
    # Times vary so much that only a difference in every pair counts.
    needs_every_pair: bool = False


# The first rule that matches applies. A number without one is only printed.
RULES = (
    Rule("failures|failed_.*|wrong_.*|granted_without_access", 1),
    Rule("(rss|memory|peak|agent|gate|idle|indexer|relay|containers|at_once|cached)_bytes", 1.2, noise=MEBIBYTE),
    Rule("peak_mib", 1.2, noise=1),
    # More of what holders retain is no regression.
    Rule("(?!retained_)(.*_)?bytes", 1.1, noise=MEBIBYTE / 16),
    Rule("(.*[_ ])?copies", 1.1, noise=0.01),
    Rule("requests|bytes_per_second", 1.1),
    Rule("(.*_)?(micro)?seconds|cpu_s_per_gib|cpu_percent|longest", 1.15, needs_every_pair=True),
)


def flattened(value: object, name: Name) -> Iterator[tuple[Name, float]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from flattened(inner, (*name, key))
    elif isinstance(value, list):
        for inner in value:
            yield from flattened(inner, name)
    elif isinstance(value, int | float):
        yield name, value


def numbers(samples: dict[str, list[dict[str, Any]]]) -> Numbers:
    """The median of each of chunkd's numbers in one run of a section. The baselines are left out."""
    found: dict[Name, list[float]] = {}
    for sample, runs in samples.items():
        for name, value in flattened([run["chunkd"] for run in runs], (sample,)):
            found.setdefault(name, []).append(value)
    return {name: statistics.median(values) for name, values in found.items()}


@dataclass(frozen=True)
class Difference:
    name: Name
    # The old and the new value, for each pair of runs that has both.
    pairs: list[tuple[float, float]]

    @property
    def ratios(self) -> list[float]:
        return [1 if old == new else new / old if old else math.inf for old, new in self.pairs]

    @property
    def is_regression(self) -> bool:
        rule = next((rule for rule in RULES if re.fullmatch(rule.keys, self.name[-1])), None)
        if not rule:
            return False
        if not self.pairs:
            return True
        increases = [new - old for old, new in self.pairs]
        if rule.needs_every_pair and (len(increases) < PAIRS or min(increases) <= 0):
            return False
        return statistics.median(self.ratios) > rule.limit and statistics.median(increases) > rule.noise

    def __str__(self) -> str:
        values = "no pair has both values"
        if self.pairs:
            old, new = (statistics.median(side) for side in zip(*self.pairs, strict=True))
            values = f"{old:10.4g} {new:10.4g} {statistics.median(self.ratios):7.2f}  {min(self.ratios):.2f} to {max(self.ratios):.2f}"
        return f"{': '.join(self.name):52} {values}{'  WORSE' * self.is_regression}"


HEADING = f"{'':52} {'old':>10} {'new':>10} {'ratio':>7}  range of the pairs"


def differences(pairs: list[tuple[Numbers, Numbers]]) -> list[Difference]:
    """For each number that a pair has on both sides, or that every old run has."""
    names = dict.fromkeys(name for old, _ in pairs for name in old)
    found = [Difference(name, [(old[name], new[name]) for old, new in pairs if name in old and name in new]) for name in names]
    return [difference for difference in found if difference.pairs or all(difference.name in old for old, _ in pairs)]
