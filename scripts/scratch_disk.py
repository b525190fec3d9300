"""A file system for the jobs' temporary files, on a machine whose own is so full that chunkd would evict their images."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

# Holders stop copying 4 GiB and one point above quota.minFree, and the jobs that run at once write up to 8 GiB.
MIN_FREE_PERCENT, HEADROOM = 15, 16 << 30
MAX_SIZE = 64 << 30
REPLACED = (Path("/tmp"), Path("/var/tmp"))


def is_too_full(total: int, free: int) -> bool:
    return free < total // 100 * MIN_FREE_PERCENT + HEADROOM


def is_needed(*kept: Path) -> bool:
    """False if it would hide one of the paths `kept`."""
    if any(path.resolve().is_relative_to(directory) for path in kept for directory in REPLACED):
        return False
    return any(is_too_full(usage.total, usage.free) for usage in map(shutil.disk_usage, REPLACED))


@contextlib.contextmanager
def device() -> Iterator[str]:
    """A loop device with an empty ext4. It takes only the space of its files, and is gone with its last user."""
    with tempfile.NamedTemporaryFile(dir=REPLACED[-1]) as image:
        image.truncate(min(MAX_SIZE, shutil.disk_usage(REPLACED[-1]).free) >> 20 << 20)
        subprocess.run(["mkfs.ext4", "-q", "-F", "-m", "0", image.name], check=True)
        path = subprocess.check_output(["losetup", "--find", "--show", "--direct-io=on", image.name], text=True).strip()
    with open(path, "rb"):
        subprocess.run(["losetup", "--detach", path], check=True)
        yield path


def mounting(path: str) -> str:
    """The shell commands that put it in place, in a mount namespace of their own."""
    return (
        f"mount -o discard {path} /var/tmp; mkdir -p -m 1777 /var/tmp/tmp /var/tmp/var; "
        "mount --make-private /var/tmp; mount --bind /var/tmp/tmp /tmp; mount --bind /var/tmp/var /var/tmp; "
        "mount --make-shared /tmp; mount --make-shared /var/tmp; "
    )
