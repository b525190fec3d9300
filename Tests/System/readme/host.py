"""A host on which chunkd can be installed. The caller must have its own mount and network namespaces."""

import os
import subprocess
from pathlib import Path

import rig

WORK = Path(rig.WORK)
# Without the caller's tokens, proxies and settings.
ENVIRONMENT = {"PATH": f"/usr/local/bin:{os.environ['PATH']}", "HOME": str(WORK)}


def shell(command: str, directory: Path | str = rig.TOP, **variables: str) -> str:
    rig.say(f"$ {command}")
    done = subprocess.run(["bash", "-euc", command], cwd=directory, env=ENVIRONMENT | variables, stdin=subprocess.DEVNULL,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=500, check=False)
    if done.returncode != 0:
        raise rig.Failed(f"{command}: status {done.returncode}:\n{done.stdout[-6000:]}")
    return done.stdout


def divert_writes() -> None:
    """From now on, whatever is written to the system's directories goes to the work directory."""
    for number, directory in enumerate(("/etc", "/usr/local", "/usr/sbin", "/var/lib")):
        upper, scratch = WORK / f"upper-{number}", WORK / f"scratch-{number}"
        upper.mkdir()
        scratch.mkdir()
        rig.run("mount", "-t", "overlay", "-o", f"lowerdir={directory},upperdir={upper},workdir={scratch}", "overlay", directory)
    # Hides an installation on this machine. The state directory cannot be on an overlay.
    for number, directory in enumerate(("/etc/chunkd", "/var/lib/chunkd", "/mnt")):
        empty = WORK / f"empty-{number}"
        empty.mkdir()
        Path(directory).mkdir(exist_ok=True)
        rig.run("mount", "--bind", empty, directory)


def append(path: str, text: str) -> None:
    with open(path, "a") as file:
        print(text, file=file)


def start_services() -> None:
    """Does what the units do. Like systemctl, it returns before chunkd is listening."""
    for name, command in (("chunkgate", "env CHUNKGATE_DESCRIPTOR_STORE=1 chunkgate $(chunkctl gate-options)"), ("chunkd", "chunkd")):
        rig.Process(["env", "-i", f"PATH={ENVIRONMENT['PATH']}", "bash", "-c", f"exec {command}"], WORK / f"{name}.log")
