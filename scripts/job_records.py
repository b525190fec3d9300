"""Remembers which jobs have passed on which programs, so that a tier can be run in parts."""

import hashlib
import json
from pathlib import Path

PROGRAMS = ("chunkgate", "chunkd", "chunksnap", "chunkctl")


def fingerprint(programs: Path) -> str:
    """Identifies the programs by their sources where the build recorded them, since every commit relinks them."""
    sources = programs / "sources.sha256"
    digest = hashlib.sha256()
    for path in [sources] if sources.exists() else [programs / name for name in PROGRAMS]:
        with path.open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()


class Records:
    """One file per job, so that several queues can run at once."""

    def __init__(self, directory: Path, programs: str) -> None:
        self.directory, self.programs = directory, programs

    def seconds(self, name: str, command: str) -> float | None:
        """The time of the job's last run, if that passed with this command and these programs."""
        try:
            record = json.loads((self.directory / f"{name}.passed").read_text())
        except (FileNotFoundError, ValueError):
            return None
        return float(record["seconds"]) if (record["programs"], record["command"]) == (self.programs, command) else None

    def last_pass(self, name: str) -> float:
        """When the job last ran, if it passed then, on whichever programs. Otherwise 0."""
        try:
            return (self.directory / f"{name}.passed").stat().st_mtime
        except FileNotFoundError:
            return 0

    def forget(self, name: str) -> None:
        (self.directory / f"{name}.passed").unlink(missing_ok=True)

    def add(self, name: str, command: str, seconds: float) -> None:
        (self.directory / f"{name}.passed").write_text(json.dumps({"programs": self.programs, "command": command, "seconds": seconds}))
