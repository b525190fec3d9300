"""The least registry traffic that any choice of retained layers could cause, computed with knowledge of the future.

Choosing whole layers is NP-hard, so this is a lower bound. It is the exact optimum of an easier problem, in which:

- the holders may keep any fraction of a layer, which saves that fraction of its download;
- their capacity counts only at night, and nothing is lost during a day;
- a layer costs neither space nor a second download once a stable node has used it.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction


@dataclass(frozen=True)
class Use:
    """A node needs a layer, which takes `stored_bytes` on a holder and `download_bytes` from the registry."""

    layer: str
    day: int
    stored_bytes: int
    download_bytes: int
    is_on_stable_node: bool = False


@dataclass
class Arc:
    start: int
    end: int
    room: int
    cost: Fraction


def cheapest_path(arcs: list[Arc], last: int) -> list[int]:
    """The positions of the arcs with room that lead from day 0 to `last`, by Bellman-Ford."""
    best: dict[int, tuple[Fraction, list[int]]] = {0: (Fraction(0), [])}
    for _ in range(last):
        for position, arc in enumerate(arcs):
            if arc.room and arc.start in best:
                cost, path = best[arc.start]
                if arc.end not in best or cost + arc.cost < best[arc.end][0]:
                    best[arc.end] = cost + arc.cost, [*path, position]
    return best[last][1]


def greatest_saving(gaps: list[tuple[Use, Use]], capacity: int) -> Fraction:
    """A flow of least cost: each byte of capacity passes every night, either empty or with a layer from one use to its next."""
    last = max((later.day for _, later in gaps), default=0)
    forward = [Arc(day, day + 1, capacity, Fraction(0)) for day in range(last)]
    forward += [Arc(use.day, later.day, use.stored_bytes, -Fraction(use.download_bytes, use.stored_bytes)) for use, later in gaps]
    # Each arc is followed by its reverse, which undoes an earlier choice.
    arcs = [each for arc in forward for each in (arc, Arc(arc.end, arc.start, 0, -arc.cost))]
    saving = Fraction(0)
    while capacity and (path := cheapest_path(arcs, last)):
        amount = min(capacity, *(arcs[position].room for position in path))
        capacity -= amount
        for position in path:
            arcs[position].room -= amount
            arcs[position ^ 1].room += amount
            saving -= amount * arcs[position].cost
    return saving


def least_download(uses: Sequence[Use], capacity: int) -> int:
    """`capacity` is the size of the distinct data that the holders can keep."""
    first_downloads, gaps = 0, []
    ordered = sorted(uses, key=lambda use: (use.layer, use.day, not use.is_on_stable_node))
    for _, group in itertools.groupby(ordered, lambda use: use.layer):
        of_layer = list(group)
        first_downloads += of_layer[0].download_bytes
        for use, later in itertools.pairwise(of_layer):
            if use.is_on_stable_node:
                break
            if use.day < later.day:
                gaps.append((use, later))
    return int(first_downloads + sum(use.download_bytes for use, _ in gaps) - greatest_saving(gaps, capacity))
