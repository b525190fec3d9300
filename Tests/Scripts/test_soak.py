"""The seeds of `make test-long`, and the rotation of `make soak`. Run with PYTHONPATH=scripts."""

import contextlib
import io
import os
import runpy
import signal
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import job_queue
import job_records
import jobs
import soak
from job_queue import Job, Queue

SCRIPT = str(job_queue.ROOT / "scripts/test")


class TierTests(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.logs = self.top / ".build/logs/soak"
        self.enterContext(mock.patch.dict(os.environ, CI="false", CHUNKD_PROGRAMS=str(self.top), CHUNKD_TEST_SEED=""))
        self.enterContext(mock.patch.object(job_queue, "can_isolate", return_value=False))
        (self.top / "scripts").symlink_to(job_queue.ROOT / "scripts")
        for name in job_records.PROGRAMS:
            (self.top / name).touch()

    def job(self, name, seconds=1, then="true"):
        return Job(name, seconds, f"echo {name} $CHUNKD_TEST_SEED >>{self.top}/runs; {then}", alone=True)

    def runs(self):
        """The name and the seed of each job since the last call."""
        path = self.top / "runs"
        path.touch()
        found = [tuple(line.split()) for line in path.read_text().splitlines()]
        path.unlink()
        return found

    def command(self, tier, queued, *arguments, **variables):
        """The exit status and the output of scripts/test."""
        with (
            mock.patch.dict(jobs.TIERS, {tier: queued}),
            mock.patch.dict(os.environ, variables),
            mock.patch.object(job_queue, "ROOT", self.top),
            mock.patch.object(signal, "signal"),
            mock.patch.object(sys, "argv", [SCRIPT, "--tier", tier, *arguments]),
            contextlib.redirect_stdout(io.StringIO()) as output,
            self.assertRaises(SystemExit) as ended,
        ):
            runpy.run_path(SCRIPT)
        return ended.exception.code, output.getvalue().splitlines()

    def soak_for(self, minutes, *queued):
        """The clock advances by the usual time of each job."""
        queue, clock = Queue(self.logs, 1, "programs"), mock.Mock(**{"monotonic.return_value": 0})
        run_job = queue.run_job

        def timed(job):
            clock.monotonic.return_value += job.seconds
            return run_job(job)

        with mock.patch.object(queue, "run_job", timed), mock.patch.object(soak, "time", clock), contextlib.redirect_stdout(io.StringIO()):
            return soak.run(queue, list(queued), minutes)

    def test_the_long_tier_has_one_seed_and_resumes_only_with_it(self):
        for _ in range(2):
            self.assertEqual(self.command("long", [self.job("a")])[0], 0)
            self.assertEqual(self.runs(), [("a", str(jobs.LONG_SEED))])
        self.command("long", [self.job("a")], "--resume")
        self.command("long", [self.job("a")], "--resume", CHUNKD_TEST_SEED="7")
        self.assertEqual(self.runs(), [("a", "7")])

    def test_a_soak_prints_a_new_seed_first_and_runs_each_job_once(self):
        seeds = set()
        for _ in range(2):
            status, lines = self.command("soak", [self.job("a", 2), self.job("b")])
            seed = lines[0].split()[0].removeprefix("CHUNKD_TEST_SEED=")
            self.assertEqual((status, self.runs()), (0, [("a", seed), ("b", seed)]))
            seeds.add(int(seed))
        self.assertEqual(len(seeds), 2)

    def test_a_finding_keeps_its_log_and_its_command(self):
        status, lines = self.command("soak", [self.job("a", then="echo wrong byte; false")], CHUNKD_TEST_SEED="7")
        self.assertEqual((status, self.runs()), (1, [("a", "7")]))
        self.assertRegex(lines[-1], "^CHUNKD_TEST_SEED=7 make soak JOBS=a ")
        self.command("soak", [self.job("a")])
        self.assertIn("wrong byte", (self.logs / "findings/a-7.log").read_text())

    def test_short_soaks_take_turns_even_with_a_longer_job(self):
        queued = [self.job("a", 60), self.job("b", 600), self.job("c", 60)]
        for age in range(3, 0, -1):
            self.soak_for(1, *queued)
            ((name, _),) = self.runs()
            os.utime(self.logs / f"{name}.passed", (age, age))
        self.soak_for(1, *queued)
        self.assertEqual((name, self.runs()[0][0]), ("c", "c"))

    def test_a_long_soak_repeats_what_passes_with_new_seeds(self):
        passed = self.soak_for(5, self.job("good", 60), self.job("bad", 60, "false"), self.job("skipped", 60, "exit 77"))
        runs = self.runs()
        self.assertEqual((passed, [name for name, _ in runs]), (False, ["good", "bad", "skipped", "good", "good"]))
        self.assertEqual(len({seed for name, seed in runs if name == "good"}), 3)

    def test_a_round_fills_the_workers(self):
        rotation = [Job("a", 60, "", heavy=True), Job("b", 60, "", waits=True), Job("c", 60, ""), Job("d", 60, "", alone=True)]
        self.assertEqual([len(soak.next_round(rotation, seconds, 3)) for seconds in (1, 59, 60, 119, 120)], [1, 1, 3, 3, 4])
