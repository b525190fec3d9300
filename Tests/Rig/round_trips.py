"""Groups a registry's requests into round trips, without a clock."""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from rig import cri
from rig.container_host import Host
from rig.memory_registry import MemoryRegistry


def is_idle(pids: Iterable[int]) -> bool:
    """Whether no other thread of these processes can run, or waits for a disk."""
    for pid in pids:
        for task in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if int(task.name) != threading.get_native_id() and (task / "stat").read_text().rsplit(") ", 1)[1][0] in "RD":
                    return False
    return True


def round_trips(registry: MemoryRegistry, hosts: Iterable[Host], action: Callable[[], None],
                is_over: Callable[[], bool] = lambda: False) -> list[list[str]]:
    """The paths of the requests in each. The registry answers only when the nodes can do nothing else, so load adds none.

    The round trip after which `is_over` holds, and all later ones, are left out.
    """
    pids = [os.getpid()]
    for host in hosts:
        pids += [host.containerd.process.pid, *(pid for daemon in host.daemons for pid in host.pids(daemon))]
    waiting: list[tuple[str, threading.Event]] = []
    rounds: list[list[str]] = []
    idle_checks = 0

    def hold(path: str) -> None:
        waiting.append((path, released := threading.Event()))
        released.wait(cri.TIMEOUT)

    with ThreadPoolExecutor() as pool:
        with registry.observing(hold):
            done = pool.submit(action)
            while not done.done() and not is_over():
                time.sleep(0.01)
                idle_checks = idle_checks + 1 if waiting and is_idle(pids) else 0
                if idle_checks == 4 and not is_over():
                    requests, idle_checks = [waiting.pop(0) for _ in range(len(waiting))], 0
                    rounds.append([path for path, _ in requests])
                    for _, released in requests:
                        released.set()
            counted = rounds[:-1] if is_over() else rounds
        for _, released in waiting:
            released.set()
        done.result()
    return counted
