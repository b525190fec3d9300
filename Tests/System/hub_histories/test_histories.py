"""Runs generated histories of the Hub's real clients twice, with the stand-in alone and through chunkd, and compares them.

A history has ranges, pauses, broken connections, kills, agent restarts, damage, a peer that serves it, and rate limits. One that fails
is made shorter, and printed. History N follows from CHUNKD_TEST_SEED, N and `-m long`; the timing of its threads does not.
`--first N --histories 1` repeats it, and -v prints every history.
"""

import base64
import collections
import contextlib
import itertools
import os
import random
import re
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import harness
import pytest
import rig
from rig.hub_cluster import HOST, SERVICE_PORT, TIMEOUT, Cluster, prepare
from rig.stand_ins.hub import Hub

from .comparison import differences
from .steps import CLIENTS, LONG_CLIENTS, Client, Fetch, Generator, History
from .worlds import Material, Programs, ServiceWorld, World

SHRINK_SECONDS = 120
ROW = 30_000


class Bench(contextlib.ExitStack):
    # Shared, since the stand-in reads each published path only once in a process.
    runs = itertools.count()

    def __init__(self, tools: Path) -> None:
        super().__init__()
        self.tools, self.directory = tools, Path(rig.WORK, "histories")
        # By client: the fetches that nothing should keep from working, and the errors that they had without chunkd.
        self.plain: dict[str, list[str]] = collections.defaultdict(list)
        self.fetches = self.successes = 0

    def start(self) -> None:
        self.callback(shutil.rmtree, self.directory, ignore_errors=True)
        self.cluster = self.enter_context(Cluster(2, f"hub.listen: 127.0.0.1:{SERVICE_PORT}"))
        programs = self.enter_context(Programs(self.tools, self.cluster.client_environment))
        self.worlds = [World(self.enter_context(contextlib.closing(Hub(HOST))), programs, self.directory / "alone"),
                       ServiceWorld(self.cluster, programs, self.directory / "served")]

    def material(self, history: History) -> Material:
        """Lines of text, which every client can read. No two runs share a file, so each begins with cold nodes."""
        run = next(self.runs)
        material = Material(f"test/h{run}", "rows.bin" if history.is_large else "rows.txt", [], [])
        events = [event for step in history.steps for event in (step.meanwhile if isinstance(step, Fetch) else [step])]
        for version in range(1 + sum(getattr(event, "name", "") == "move" for event in events)):
            size = history.size + 8192 * version
            content = bytearray(base64.b64encode(random.Random(f"{rig.SEED} {run} {version}").randbytes(size * 3 // 4 + 3))[:size])
            content[ROW::ROW] = b"\n" * len(content[ROW::ROW])
            directory = self.directory / f"published/{run}/{version}"
            directory.mkdir(parents=True)
            (directory / material.name).write_bytes(content)
            material.versions.append(bytes(content))
            material.directories.append(directory)
        # A node may still be downloading the file of a recent run.
        shutil.rmtree(self.directory / f"published/{run - 10}", ignore_errors=True)
        return material

    def compare(self, history: History) -> dict[str, str]:
        material = self.material(history)
        with ThreadPoolExecutor(2) as pool:
            alone, served = pool.map(lambda world: world.run(history, material), self.worlds)
        found = dict(differences(history, material.versions, alone, served))
        self.fetches += len(alone)
        self.successes += sum(not (expected.error or outcome.error) for expected, outcome in zip(alone, served, strict=True))
        for outcome in alone:
            if outcome.may_read and outcome.is_alone and not outcome.fetch.origin:
                self.plain[str(outcome.fetch.client)].append(outcome.error)
        for world in self.worlds:
            shutil.rmtree(world.directory, ignore_errors=True)
        return found

    def shrink(self, history: History, kind: str, details: str) -> tuple[History, str]:
        end = time.monotonic() + SHRINK_SECONDS
        while True:
            for shorter in history.shorter():
                if time.monotonic() > end:
                    return history, details
                if kind in (found := self.compare(shorter)):
                    history, details = shorter, found[kind]
                    break
            else:
                return history, details

    def keep_logs(self) -> Path:
        directory = Path(rig.TOP, f".build/model-logs/{time.strftime('%Y%m%d-%H%M%S')}-{os.getpid()}")
        directory.mkdir(parents=True)
        for log in self.cluster.directory.glob("n[0-9]/*.log"):
            shutil.copyfile(log, directory / f"{log.parent.name}-{log.name}")
        return directory


def test_histories_are_independent() -> None:
    """A node that has used a mirror would ask twice for a small file."""
    fetches = tuple(Fetch(Client("curl"), node, has_token=True) for node in (1, 2))
    with Bench(prepare("venv")) as bench:
        bench.start()
        for is_large, hub in ((True, "mirror"), (False, "")):
            found = bench.compare(History(100_000, is_large, "private", hub, fetches))
            assert not found, found
            if is_large:
                rig.until(TIMEOUT, "a copy that a history could damage", lambda: bench.worlds[1].copies(1))
        assert bench.successes == 4, bench.plain


@pytest.mark.parametrize("is_long", [pytest.param(False, id="files"), pytest.param(True, id="datasets", marks=pytest.mark.long)])
def test_generated(pytestconfig: pytest.Config, is_long: bool) -> None:
    """With --keep-going, each kind of difference is reported once."""
    options = pytestconfig.option
    if missing := [name for name in ("curl", "wget", "aria2c") if not shutil.which(name)]:
        pytest.skip(f"{', '.join(missing)} is missing: run scripts/install-deps test")
    tools, count, kinds = prepare("venv", "older", *["datasets"] * is_long), 0, []
    with Bench(tools) as bench:
        bench.start()
        began = time.monotonic()
        for number in harness.history_numbers(options, options.first, 20):
            count += 1
            history = Generator(random.Random(f"{rig.SEED} {number}"), CLIENTS + LONG_CLIENTS * is_long).history()
            if options.verbose > 1:
                print(f"history {number}, at {time.monotonic() - began:.0f} s:\n{history}")
            for kind, details in bench.compare(history).items():
                if re.search(options.report, kind) and kind not in kinds and (options.keep_going or not kinds):
                    kinds.append(kind)
                    short, details = bench.shrink(history, kind, details)
                    print(f"FAILED history {number}: {kind}\n{short}\n    {details}")
            if kinds and not options.keep_going:
                break
        print(f"{count} histories in {time.monotonic() - began:.0f} s; {bench.successes} of {bench.fetches} fetches succeeded both ways")
        assert not kinds, f"differences: {kinds}; logs: {bench.keep_logs()}"
        # Clients that always fail would compare as equal.
        broken = {client: errors[0] for client, errors in bench.plain.items() if all(errors)}
        assert not broken, f"these clients do not work even without chunkd: {broken}"
        print("undisturbed fetches:", ", ".join(f"{client} {len(errors)}" for client, errors in sorted(bench.plain.items())))
