"""The CPU time of a testbed, by role."""

import os
from collections.abc import Collection
from pathlib import Path

from report import Run
from rig import usage
from testbed import Testbed


def busy_seconds() -> float:
    """CPU time of the whole machine."""
    user, nice, system, _, _, *interrupts = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + sum(interrupts)) / os.sysconf("SC_CLK_TCK")


def processes(testbed: Testbed, name: str) -> list[int]:
    """A daemon and its children; none if it is not running."""
    try:
        pid = int((testbed.directory / f"{name}.pid").read_text())
        return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]
    except FileNotFoundError:
        return []


class RoleTimes:
    """From now on. All nodes but `starting` count as peers."""

    def __init__(self, testbed: Testbed, starting: Collection[int]) -> None:
        def of(nodes: Collection[int], *names: str) -> list[int]:
            return [pid for node in nodes for name in names for pid in processes(testbed, f"n{node}/{name}")]

        peers = [node for node in range(1, testbed.count + 1) if node not in starting]
        self.pids = {"agent": of(starting, "agent"), "gate": of(starting, "gate", "snapshotter"),
                     "peers": of(peers, "agent", "gate", "snapshotter"), "indexer": processes(testbed, "indexer"),
                     "registry": [testbed.registry.process.pid]}
        self.machine, self.first = busy_seconds(), self.totals()

    def totals(self) -> dict[str, float]:
        return {role: sum(map(usage.process_seconds, pids)) for role, pids in self.pids.items()}

    def so_far(self) -> Run:
        machine = busy_seconds() - self.machine
        used = {role: seconds - self.first[role] for role, seconds in self.totals().items()}
        used["others"] = max(0, machine - sum(used.values()))
        return {"cpu_seconds": round(machine, 2)} | {f"{role}_cpu_seconds": round(seconds, 2) for role, seconds in used.items()}
