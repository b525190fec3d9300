"""What the readers of a run have verified, and whether that is enough for the run to pass."""

import bisect
import collections
import dataclasses
import math
from collections.abc import Iterable, Iterator
from typing import Any

from kinds import TITLES, Route

# The least that a run must verify for each minute that it was asked to last, or part of one.
# For each route:
READS, DOWNLOADS = 20, 1
# For each lazy route. The others download everything before the mount.
COLD_READS = 4
# In all:
DISTURBED_READS, HYDRATED_IMAGES, PEER_MEBIBYTES = 10, 1, 4

HARM = {"wrong": "reads with wrong bytes", "zeros": "reads with zeros", "unexplained": "failed reads", "hung": "hung reads",
        "gaps": "nodes with an integrity gap", "own events": "nodes where chunkgate raised events itself", "crashes": "crashes"}
COLUMNS = {"mounts": "mounts", "downloads": "downloads", "reads": "reads", "coldReads": "cold reads", "bytes": "bytes"}

Span = tuple[float, float]


@dataclasses.dataclass
class Tally:
    """Counts are keyed by a name, or by a route's title and one of `COLUMNS`."""

    counts: collections.Counter[Any] = dataclasses.field(default_factory=collections.Counter)
    longest_seconds: float = 0
    # The lines of the readers' reports that no fault explains.
    findings: list[str] = dataclasses.field(default_factory=list)

    def total(self, column: str) -> int:
        return sum(self.counts[title, column] for title in TITLES)

    def harm(self) -> list[str]:
        return [f"{text}: {self.counts[name]}" for name, text in HARM.items() if self.counts[name]]

    def shortfalls(self, routes: Iterable[Route], seconds: float, has_peers: bool = True) -> list[str]:
        minutes = max(1, math.ceil(seconds / 60))
        return [f"{text}: {found} of {least * minutes}" for text, found, least in self.minimums(routes, has_peers)
                if found < least * minutes]

    def minimums(self, routes: Iterable[Route], has_peers: bool) -> Iterator[tuple[str, int, int]]:
        for route in routes:
            for column, least in (("reads", READS), ("downloads", DOWNLOADS), ("coldReads", COLD_READS * route.is_lazy)):
                yield f"{route.title}, {COLUMNS[column]}", self.counts[route.title, column], least
        yield "cold reads during a fault", self.counts["disturbed"], DISTURBED_READS
        yield "images completed by hydration", self.counts["hydrated"], HYDRATED_IMAGES
        yield "MiB from peers", self.counts["peer bytes"] >> 20, PEER_MEBIBYTES * has_peers

    def table(self) -> str:
        counts = self.counts
        lines = [f"{'':44}" + "".join(f"{text:>14}" for text in COLUMNS.values())]
        lines += [f"{title:44}" + "".join(f"{counts[title, column]:14,}" for column in COLUMNS)
                  for title in TITLES if counts[title, "mounts"]]
        rows = [("cold reads during a fault", counts["disturbed"]), ("images completed by hydration", counts["hydrated"]),
                ("MiB from peers, at least", counts["peer bytes"] >> 20),
                ("readers killed before a verified read", counts["killed readers"]),
                ("mounts that had to be repeated", counts["repeated"]), ("errors during faults that explain them", counts["excused"]),
                ("longest read, milliseconds", round(self.longest_seconds * 1000)), *((text, counts[name]) for name, text in HARM.items())]
        return "\n".join([*lines, *(f"{text:44}{count:14,}" for text, count in rows), *self.findings[:40]])

    def record(self) -> dict[str, Any]:
        """As it is saved."""
        counts = self.counts
        return {"kinds": {title: {column: counts[title, column] for column in COLUMNS} for title in TITLES if counts[title, "mounts"]},
                "reads": self.total("reads"), "coldReads": self.total("coldReads"), "coldReadsDuringKills": counts["disturbed"],
                "wrongReads": counts["wrong"] + counts["zeros"], "failedReads": counts["unexplained"] + counts["excused"],
                "hungReads": counts["hung"], "integrityGaps": counts["gaps"], "crashes": counts["crashes"],
                "repeatedMounts": counts["repeated"], "longestReadSeconds": round(self.longest_seconds, 3),
                "peerBytes": counts["peer bytes"], "hydratedImages": counts["hydrated"]}


def overlapping(reads: Iterable[Span], faults: Iterable[Span]) -> int:
    """How many of the reads were under way during one of the faults."""
    starts, ends = [], [-math.inf]
    for start, end in sorted(faults):
        starts.append(start)
        ends.append(max(ends[-1], end))
    return sum(ends[bisect.bisect_right(starts, end)] >= start for start, end in reads)
