"""What the scenarios in Python share. They run outside the test cluster, and reach it through `shell`."""

import shlex
import subprocess
import sys
from pathlib import Path

RIG = Path(__file__).resolve().parent.parent
# Longer than any function of common.sh waits.
TIMEOUT = 600


def shell(text: str) -> str:
    """Runs shell text in the cluster, with the functions of common.sh and new-nodes.sh. Returns its output, or fails the scenario."""
    done = subprocess.run([RIG / "run", f"set -eu; {text}"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT)
    expect(done.returncode == 0, f"status {done.returncode} of: {text}\n{done.stdout}")
    return done.stdout.strip()


def call(*words: object) -> str:
    """The same for one command."""
    return shell(shlex.join(map(str, words)))


def expect(holds: bool, failure: str) -> None:
    if not holds:
        sys.exit(f"FAILED: {failure}")
