"""The conditions that are saved with the samples."""

import datetime
import json
import os
import time
from pathlib import Path

import rig


def ticks() -> list[int]:
    """The machine's user, nice, system, idle, iowait, irq, softirq and steal time."""
    return [int(field) for field in Path("/proc/stat").read_text().split()[1:9]]


class StealTime:
    """The time for which the host of a virtual machine withholds its CPUs. An idle machine shows none, so a round must be watched."""

    def __init__(self) -> None:
        self.before = ticks()

    def is_excessive(self) -> bool:
        """Whether it is more than a tenth of the time since. Idle time is included, because every wakeup has some steal time."""
        spent = [now - before for now, before in zip(ticks(), self.before, strict=True)]
        return spent[-1] > sum(spent) / 10


def is_busy() -> bool:
    """Whether other programs use more than a quarter of the CPUs."""
    def user_seconds() -> float:
        return sum(ticks()[:2]) / os.sysconf("SC_CLK_TCK")

    before, window = user_seconds(), 0.5
    time.sleep(window)
    return user_seconds() - before > window * (os.cpu_count() or 1) / 4


def describe() -> dict[str, object]:
    # containerd looks for the program once, and silently uses Go's slower decompressor without it.
    if os.environ.get("CONTAINERD_DISABLE_PIGZ"):
        raise rig.Failed("the baseline needs pigz: unset CONTAINERD_DISABLE_PIGZ")
    version = json.loads(rig.run(f"{rig.PROGRAMS}/chunkctl", "version", "-o", "json", env=os.environ | {"CHUNKD_RUN_DIR": rig.WORK}))
    return {"date": datetime.date.today().isoformat(), "machine": rig.machine(),
            "chunkd": f"chunkd {version['chunkctl']} at {version.get('chunkctlCommit', 'an unknown commit')}",
            "containerd": rig.run("containerd", "--version").split()[2], "pigz": rig.run("unpigz", "--version").split()[-1]}
