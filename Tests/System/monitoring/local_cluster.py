"""The cluster that conftest.py starts, and helpers for the processes around it."""
import contextlib
import os
import random
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import rig

ROOT, CLUSTER, PROGRAMS, WORK = map(Path, (rig.TOP, rig.CLUSTER, rig.PROGRAMS, rig.WORK))
REGISTRY = "10.77.0.2:5000"
# The programs read CHUNKD_ variables as settings, and no request may go to a proxy.
ENVIRONMENT = {"PATH": os.environ["PATH"], "HOME": str(WORK)}
TIMEOUT = 60


def run(*command: str | Path) -> str:
    done = subprocess.run(command, cwd=ROOT, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


@contextlib.contextmanager
def running(*command: str | Path, **options: Any) -> Iterator[subprocess.Popen]:
    with subprocess.Popen(command, **{"env": ENVIRONMENT, "stdin": subprocess.DEVNULL, **options}) as process:
        try:
            yield process
        finally:
            process.kill()


def eventually(read: Callable[[], Any], accept: Callable[[Any], Any] = bool, what: str = "") -> Any:
    deadline = time.monotonic() + TIMEOUT
    while not accept(value := read()):
        assert time.monotonic() < deadline, f"timed out: {what}; last value: {value!r}"
        time.sleep(0.1)
    return value


def chunkctl(node: int, *arguments: str | Path) -> str:
    return run("cluster/exec", str(node), *arguments)


def tree(name: str, mebibytes: int) -> Path:
    """A directory with one incompressible file, `data`."""
    directory = WORK / "trees" / name
    directory.mkdir(parents=True)
    (directory / "data").write_bytes(random.Random(name).randbytes(mebibytes << 20))
    return directory


def native_image(name: str, mebibytes: int) -> str:
    reference = f"{REGISTRY}/{name}:1"
    chunkctl(1, "image", "build", tree(name, mebibytes), reference)
    return reference


def oci_image(name: str) -> str:
    reference, layout = f"{REGISTRY}/{name}:1", WORK / f"oci-{name}"
    run("umoci", "init", "--layout", layout)
    run("umoci", "new", "--image", f"{layout}:1")
    run("umoci", "insert", "--image", f"{layout}:1", tree(name, 1), "/")
    run("skopeo", "copy", "--insecure-policy", "--dest-tls-verify=false", f"oci:{layout}:1", f"docker://{reference}")
    return reference


def mount(node: int, reference: str) -> Path:
    """Returns the path of the image's file."""
    directory = CLUSTER / f"n{node}/mounts" / reference.rpartition("/")[2]
    directory.mkdir(parents=True)
    chunkctl(node, "mount", reference, directory)
    return directory / "data"


def set_preheat_list(text: str) -> None:
    draft = WORK / "preheat.new"
    draft.write_text(text)
    draft.replace(WORK / "preheat.yaml")
