"""Runs shaped_registry.c, and summarises its log."""

import itertools
import statistics
import time
from dataclasses import dataclass
from pathlib import Path

import rig

MEBIBYTE = 1 << 20


@dataclass(frozen=True)
class Shape:
    """Rates are in bytes per second; 0 is unlimited."""

    latency_ms: int = 0
    connection_rate: int = 0
    link_rate: int = 0


UNLIMITED = Shape()
# An object store gives one connection about 90 MB/s.
DISTANT = Shape(50, 90_000_000)
REGIONAL = Shape(20, 90_000_000)
DISTANT_GIGABIT = Shape(50, 90_000_000, 125_000_000)


@dataclass(frozen=True)
class Response:
    start: float
    end: float
    connection: int
    size: int
    path: str


def program() -> str:
    path = Path(rig.BIN, "shaped_registry")
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        rig.run("cc", "-O2", "-Wall", "-Wextra", "-Werror", "-pthread", "-o", path, Path(__file__).with_name("shaped_registry.c"))
    return str(path)


class ShapedRegistry:
    """Serves what was pushed to a `rig.Registry`, on loopback or in the registry's namespace of `cluster/up`."""

    def __init__(self, storage: rig.Registry, shape: Shape, in_cluster: bool = False) -> None:
        address = "10.77.0.2" if in_cluster else "127.0.0.1"
        # The nodes of a cluster are configured for this port.
        self.port: int = 5001 if in_cluster else rig.free_port()
        self.host = f"{address}:{self.port}"
        self.log = Path(rig.WORK, f"shaped-{self.port}.log")
        self.log.write_text("")
        command = ["nsenter", "--net=/run/netns/chunkd-reg"] if in_cluster else []
        command += [program(), storage.directory, address, str(self.port),
                    str(shape.latency_ms), str(shape.connection_rate), str(shape.link_rate)]
        self.process = rig.Process(command, self.log)
        rig.until(10, "the shaped registry listens", lambda: self.log.read_text().startswith("listening\n"))

    def __enter__(self) -> "ShapedRegistry":
        return self

    def __exit__(self, *_: object) -> None:
        self.process.stop()

    def responses(self, since: float, until: float) -> list[Response]:
        """The finished responses to the requests that arrived in a period of `time.monotonic`."""
        # A response is logged just after its last byte was sent.
        time.sleep(0.05)
        lines = (line.split() for line in self.log.read_text().split("\n")[1:-1])
        found = (Response(float(start), float(end), int(port), int(size), path) for start, end, port, _, size, path in lines)
        return [response for response in found if since <= response.start <= until]

    def traffic(self, since: float, until: float | None = None) -> dict[str, float]:
        """What the requests of a period were like. A response counts in full, even if it ended after the period."""
        until = until or time.monotonic()
        responses = self.responses(since, until)
        if not responses:
            return {"requests": 0, "bytes": 0}
        changes = sorted([(response.start, 1) for response in responses] + [(response.end, -1) for response in responses])
        return {
            "requests": len(responses),
            "bytes": sum(response.size for response in responses),
            "median_request_mib": round(statistics.median(response.size for response in responses) / MEBIBYTE, 2),
            "connections": len({response.connection for response in responses}),
            "mean_concurrent": round(sum(min(response.end, until) - response.start for response in responses) / (until - since), 1),
            "most_concurrent": max(itertools.accumulate(change for _, change in changes)),
        }
