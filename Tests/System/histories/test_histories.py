"""Runs histories on containerd with and without chunkd, and compares them. See README.md."""

import collections
import contextlib
import itertools
import os
import time

import harness
import pytest
import rig
from rig.fleet import Fleet

from . import steps
from .contention import SmallDisk, unshare_downloads
from .generator import generate
from .players import Comparison, MirrorComparison, Mismatch, Reference
from .registries import Registries
from .second_tenant import generate_contended
from .shrinker import shrink, tidy


class OutOfTime(Exception):
    pass


class Bench:
    """The two containerds. They serve one history after another, and the node is replaced after a mismatch.

    `disks` are those of overlayfs and of the node, each None without contention.
    """

    def __init__(self, fleet, registries, plain, mirror_only, disks):
        self.mirror_only, (self.plain_disk, self.node_disk) = mirror_only, disks
        self.fleet, self.registries, self.plain = fleet, registries, plain
        self.salts, self.tally = (f"run{number}" for number in itertools.count(1)), collections.Counter()
        plain.pod()

    def add_node(self):
        containerd = self.fleet.add(mirror_only=self.mirror_only).containerd
        if self.node_disk and unshare_downloads(containerd):
            containerd.stop()
            containerd.start()
        containerd.pod()

    def empty_disks(self):
        """What earlier histories have left would decide how much fits."""
        if not self.node_disk:
            raise rig.Failed("the step `fill` needs --contention")
        os.truncate(self.plain.process.log, 0)
        for node in list(self.fleet.nodes):
            self.fleet.remove(node)

    def compare(self, history, patience, is_attempt=False):
        """The first mismatch, or None. The shrinker's attempts leave no logs and are not counted."""
        if any(step.verb == "fill" for step in history):
            self.empty_disks()
        if not self.fleet.nodes:
            self.add_node()
        node, salt = self.fleet.nodes[0], next(self.salts)
        reference = Reference(self.plain, self.registries, salt, self.plain_disk)
        try:
            reference.play(history)
        finally:
            reference.clean_up()
        node.new_problems()
        kind = MirrorComparison if self.mirror_only else Comparison
        comparison = kind(node, self.registries, salt, reference.record, patience, self.node_disk)
        try:
            comparison.play(history)
            comparison.clean_up()
        except Mismatch as mismatch:
            if not is_attempt:
                node.keep_logs()
                if self.node_disk:
                    print(f"{self.node_disk.free() >> 20} MiB are free; used by {self.node_disk.largest()}")
            with contextlib.suppress(Mismatch):
                comparison.clean_up()
            with contextlib.suppress(rig.Failed):
                self.fleet.remove(node)
            return mismatch
        if not is_attempt:
            self.tally += comparison.tally
        return None

    def shortened(self, history, mismatch, options):
        """An attempt waits less long than the test does, so the result is confirmed with the full patience."""
        def fails(candidate, patience):
            found = self.compare(candidate, patience, is_attempt=True)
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


def failure(bench, label, history, options):
    """The mismatch and a command that replays it, or None."""
    start = time.monotonic()
    try:
        mismatch = bench.compare(history, options.patience)
    except Exception:
        print(f"FAILED: {label}: it cannot be compared\n  {steps.text(history)}")
        for node in bench.fleet.nodes:
            node.keep_logs()
        raise
    if not mismatch:
        print(f"ok: {label} ({len(history)} steps, {time.monotonic() - start:.0f} s)")
        return None
    # The later steps decide how much `fill` leaves.
    history = tidy(history if any(step.verb == "fill" for step in history) else history[:mismatch.place + 1])
    print(f"FAILED: {label}: {mismatch}\n  {steps.text(history)}")
    history = bench.shortened(history, mismatch, options)
    command = f"  scripts/pytest Tests/System/histories --containerd {options.containerd} --replay='{steps.text(history)}'"
    command += " --mirror-only" * options.mirror_only + " --contention" * options.contention
    print(command)
    return f"{label}: {mismatch}\n{command}"


@pytest.fixture(scope="module")
def bench(pytestconfig):
    options = pytestconfig.option
    with harness.container_disk(pytestconfig, 4) as directory, Registries() as registries, contextlib.ExitStack() as ending:
        disks = [ending.enter_context(SmallDisk(f"{directory}/{name}")) if options.contention else None for name in ("plain", "fleet")]
        fleet = Fleet(directory / "fleet/nodes", list(registries.by_name.values()))
        fleet.indexer.directory = directory / "indexer"
        fleet.directory.mkdir(parents=True)
        fleet.mirrors[registries.by_name["mirrored"]] = registries.mirror
        plain = fleet.without_chunkd(str(directory / "plain/containerd"))
        if options.contention:
            unshare_downloads(plain)
        with fleet, plain:
            started = Bench(fleet, registries, plain, options.mirror_only, disks)
            yield started
            registries.holds.release_all()
    print("equal outcomes and allowed differences:", ", ".join(f"{name} {count}" for name, count in sorted(started.tally.items())))


def test_replay(bench, history, name, pytestconfig):
    """The histories of --replay, or else of regressions.txt."""
    found = failure(bench, name, history, pytestconfig.option)
    assert not found, found


def test_generated(bench, pytestconfig):
    """Seeds are consecutive, so any history can be the first of another run."""
    options, failures = pytestconfig.option, []
    for seed in harness.history_numbers(options, rig.SEED, 10):
        history = generate_contended(seed) if options.contention else generate(seed)
        if found := failure(bench, f"CHUNKD_TEST_SEED={seed}", history, options):
            failures.append(found)
            if not options.keep_going:
                break
    assert not failures, "\n".join(failures)
