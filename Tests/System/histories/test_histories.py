"""Runs histories on containerd with and without chunkd, and compares them. See README.md."""

import collections
import contextlib
import itertools
import os
import re
import time
import traceback
from pathlib import Path

import harness
import pytest
import rig
from rig.fleet import Fleet

from . import steps
from .generator import generate
from .machines import Cluster, Plain
from .players import Comparison, MirrorComparison, Mismatch, NoReference, Reference
from .registries import Registries
from .second_tenant import generate_contended
from .shrinker import shrink, tidy
from .troubles import TROUBLES, generate_troubled


class OutOfTime(Exception):
    pass


class Bench:
    """The machines of both runs. The first node serves one history after another, and is replaced after a mismatch."""

    def __init__(self, registries, plain, cluster):
        self.registries, self.plain, self.cluster = registries, plain, cluster
        self.salts, self.tally = (f"run{number}" for number in itertools.count(1)), collections.Counter()
        plain.join(steps.FIRST_NODE)

    def prepare(self, history):
        """What earlier histories have left would decide how much fits, and what peers and holders have."""
        is_filled = any(step.verb == "fill" for step in history)
        if is_filled and not self.plain.contended_disk:
            raise rig.Failed("the step `fill` needs --contention")
        if is_filled:
            os.truncate(self.plain.containerds[steps.FIRST_NODE].process.log, 0)
        if is_filled or len(self.cluster.nodes) > 1 or any(step.verb in ("join", "flood") for step in history):
            self.cluster.clear()
        self.cluster.join(steps.FIRST_NODE)

    def compare(self, history, patience, logs=None):
        """The first mismatch, or None. The shrinker's attempts have no directory for `logs`, and are not counted."""
        self.prepare(history)
        salt = next(self.salts)
        reference = Reference(self.plain, self.registries, salt)
        try:
            reference.play(history)
        except NoReference as error:
            print(f"  not compared: {error}")
            self.tally["not compared"] += 1
            return None
        finally:
            reference.clean_up()
        self.cluster.nodes[steps.FIRST_NODE].new_problems()
        kind = MirrorComparison if self.cluster.mirror_only else Comparison
        comparison = kind(self.cluster, self.registries, salt, reference.record, patience)
        try:
            comparison.play(history)
            comparison.clean_up()
        except Exception as error:
            if logs:
                self.cluster.keep_logs(logs)
            with contextlib.suppress(Mismatch):
                comparison.clean_up()
            self.cluster.clear()
            if isinstance(error, Mismatch):
                return error
            raise
        if logs:
            self.tally += comparison.tally
        return None

    def shortened(self, history, mismatch, options):
        """An attempt waits less long than the test does, so the result is confirmed with the full patience."""
        def fails(candidate, patience):
            found = self.compare(candidate, patience)
            return found and found.kind == mismatch.kind

        def attempt(candidate):
            if time.monotonic() > end:
                raise OutOfTime
            return fails(candidate, options.patience / 6)

        end, shortest = time.monotonic() + options.shrink, None
        with contextlib.suppress(OutOfTime):
            for shortest in shrink(history, attempt):
                print(f"  shrunk to {len(shortest)} steps")
        return shortest if shortest and fails(shortest, options.patience) else history


def replay_command(history, options):
    modes = " --mirror-only" * options.mirror_only + " --contention" * options.contention + " --cluster" * options.cluster
    return f"scripts/pytest Tests/System/histories --containerd {options.containerd} --replay='{steps.text(history)}'{modes}"


def failure(bench, label, history, options):
    """The mismatch and a command that replays it, or None. Both are also kept with the logs."""
    def report(text):
        print(text)
        kept.mkdir(parents=True, exist_ok=True)
        with (kept / "history.txt").open("a") as file:
            print(text, file=file)

    start, kept = time.monotonic(), Path(rig.TOP, ".build/logs/histories", f"{os.getpid()}-{re.sub(r'[^A-Za-z0-9]+', '-', label)}")
    try:
        mismatch = bench.compare(history, options.patience, kept)
    except Exception as error:
        report(f"FAILED: {label}: it cannot be compared: {error}\n  {replay_command(history, options)}\n{traceback.format_exc()}")
        return f"{label}: it cannot be compared: {error}"
    if not mismatch:
        print(f"ok: {label} ({len(history)} steps, {time.monotonic() - start:.0f} s)")
        return None
    report(f"FAILED: {label}: {mismatch}\n  {steps.text(history)}\n  The logs are in {kept}")
    # The later steps decide how much `fill` leaves.
    history = tidy(history if any(step.verb == "fill" for step in history) else history[:mismatch.place + 1])
    command = replay_command(bench.shortened(history, mismatch, options), options)
    report(f"  {command}")
    return f"{label}: {mismatch}\n  {command}"


@pytest.fixture(scope="module")
def bench(pytestconfig):
    options = pytestconfig.option
    if options.cluster and (options.contention or options.mirror_only):
        raise pytest.UsageError("--cluster excludes --contention and --mirror-only")
    if options.trouble and not (options.cluster and set(options.trouble) <= set(TROUBLES)):
        raise pytest.UsageError(f"--trouble needs --cluster, and one of: {', '.join(TROUBLES)}")
    with harness.container_disk(pytestconfig, 6 if options.cluster else 4) as directory, Registries() as registries:
        fleet = Fleet(directory / "nodes", list(registries.by_name.values()))
        fleet.indexer.directory = directory / "indexer"
        fleet.mirrors[registries.by_name["mirrored"]] = registries.mirror
        with Cluster(fleet, directory / "fleet", options) as cluster, Plain(fleet, directory / "plain", options) as plain:
            started = Bench(registries, plain, cluster)
            yield started
            registries.holds.release_all()
    print("equal outcomes and allowed differences:", ", ".join(f"{name} {count}" for name, count in sorted(started.tally.items())))


def test_replay(bench, history, name, pytestconfig):
    """The histories of --replay, or else the recorded ones."""
    found = failure(bench, name, history, pytestconfig.option)
    assert not found, found


def test_generated(bench, pytestconfig):
    """Seeds are consecutive, so any history can be the first of another run."""
    options, failures = pytestconfig.option, []
    for seed in harness.history_numbers(options, rig.SEED, 10):
        usual = generate_contended if options.contention else generate
        history = generate_troubled(seed, options.trouble) if options.cluster else usual(seed)
        if found := failure(bench, f"CHUNKD_TEST_SEED={seed}", history, options):
            failures.append(found)
            if not options.keep_going:
                break
    assert not failures, "\n".join(failures)
