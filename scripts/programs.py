"""What the built programs say about themselves. Used by scripts/generate."""

import functools
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

ROOT: Path = Path(__file__).resolve().parent.parent
DIRECTORY: Path = Path(os.environ.get("CHUNKD_PROGRAMS") or ROOT / ".build/debug")


def run(program: str, *arguments: str, variables: dict[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a program without the caller's settings, and with a fixed line width."""
    if not (DIRECTORY / program).exists():
        raise SystemExit(f"{DIRECTORY / program} is missing: run make build, or set CHUNKD_PROGRAMS")
    return subprocess.run(
        [DIRECTORY / program, *arguments],
        env={"PATH": os.defpath, "COLUMNS": "100", **(variables or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


@functools.cache
def output(program: str, *arguments: str) -> str:
    result = run(program, *arguments)
    if result.returncode != 0:
        raise SystemExit(f"{program} {' '.join(arguments)} failed: {result.stderr}")
    return result.stdout


def description() -> Json:
    """chunkd's settings, metrics, routes and error codes."""
    described: Json = json.loads(output("chunkd", "--describe"))
    return described


def commands(program: str) -> Iterator[tuple[str, Json]]:
    """The program and all its documented subcommands, each with its full name."""

    def walk(name: str, command: Json) -> Iterator[tuple[str, Json]]:
        yield name, command
        for inner in command.get("subcommands", []):
            if inner["shouldDisplay"] and inner["commandName"] != "help":
                yield from walk(f"{name} {inner['commandName']}", inner)

    yield from walk(program, json.loads(output(program, "--experimental-dump-help"))["command"])


def option_names(argument: Json) -> list[str]:
    return [("--" if name["kind"] == "long" else "-") + name["name"] for name in argument.get("names", [])]
