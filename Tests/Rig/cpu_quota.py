"""Limits the CPU time of a running process, as a pod's is on a node whose other pods use all of theirs."""

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

PERIOD_MICROSECONDS = 100_000


@contextlib.contextmanager
def cpu_quota(pid: int, millicores: int) -> Iterator[None]:
    """Moves the process to a cgroup of its own, and back afterwards. Works with cgroup v1 and v2."""
    groups = {name: path for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()
              for _, names, path in [line.split(":", 2)] for name in names.split(",")}
    is_v1 = "cpu" in groups
    root = Path("/sys/fs/cgroup/cpu" if is_v1 else "/sys/fs/cgroup")
    home = root / groups["cpu" if is_v1 else ""].lstrip("/")
    quota = millicores * PERIOD_MICROSECONDS // 1000
    with contextlib.ExitStack() as stack:
        group = Path(tempfile.mkdtemp(prefix="chunkd-quota-", dir=root))
        stack.callback(group.rmdir)
        if is_v1:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_MICROSECONDS))
            (group / "cpu.cfs_quota_us").write_text(str(quota))
        else:
            (root / "cgroup.subtree_control").write_text("+cpu")
            (group / "cpu.max").write_text(f"{quota} {PERIOD_MICROSECONDS}")
        (group / "cgroup.procs").write_text(str(pid))
        stack.callback((home / "cgroup.procs").write_text, str(pid))
        yield
