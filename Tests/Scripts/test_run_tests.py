"""scripts/run-tests, on a bundle that only says how each test ended."""

import json
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

HERE = Path(__file__).resolve().parent


def run(plan, *arguments, **variables):
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy(HERE / "fake_bundle.py", Path(directory, "chunkdPackageTests.xctest"))
        Path(directory, "plan").write_text(json.dumps(plan))
        environment = {"PATH": os.environ["PATH"], "CHUNKD_PROGRAMS": directory, **variables}
        done = subprocess.run([HERE / "../../scripts/run-tests", *arguments], env=environment, capture_output=True, text=True, timeout=120)
    return done.returncode, done.stdout.splitlines()


class RunTests(unittest.TestCase):
    def test_the_last_line_counts(self):
        status, lines = run({"ATests.A/a()": "p", "KernelTests.B/b()": "p"})
        self.assertEqual((status, lines[-1]), (0, "2 passed, 0 failed"))

    def test_a_failure_gets_no_second_run(self):
        for module in ("ATests", "KernelTests", "EndToEndTests"):
            status, lines = run({f"{module}.A/a()": "fp", f"{module}.B/b()": "p"})
            self.assertEqual((status, lines[-1]), (1, "1 passed, 1 failed"))
            self.assertIn("    Module/File.swift:3: Expectation failed", lines)

    def test_a_filter_selects_and_must_match(self):
        plan = {"ATests.A/a()": "f", "ATests.A/b()": "p"}
        self.assertEqual(run(plan, "--filter", "A/b")[0], 0)
        self.assertEqual(run(plan, "--skip", "A/a")[0], 0)
        status, lines = run(plan, "--filter", "B/b")
        self.assertEqual((status, lines[-2]), (1, "run-tests: no test ran: none has such a name"))

    def test_a_failed_suite_fails_the_run(self):
        status, lines = run({"KernelTests.A/a()": "o"})
        self.assertEqual((status, lines[-2]), (1, "run-tests: the run failed outside its tests"))

    def test_a_crash_fails_and_names_its_test(self):
        status, lines = run({"ATests.A/a()": "c", "ATests.B/b()": "p"})
        self.assertEqual((status, lines[-2]), (1, "run-tests: the run ended in the middle: ATests.A/a()"))

    def test_a_skip_is_reported_and_fails_in_ci(self):
        plan = {"ATests.A/a()": "p", "KernelTests.B/b()": "s"}
        self.assertEqual([run(plan, **more)[0] for more in ({}, {"CI": "true"}, {"CHUNKD_REQUIRE_KERNEL": "1"})], [77, 1, 1])

    def test_the_shards_run_every_selected_test_once(self):
        names = [f"ATests.A/{name}" for name in ("a()", "a(x:)", "ab()", "b()", "c()")]
        plan = dict.fromkeys([*names, "ATests.A/skipped()", "BTests.A/a()"], "p")
        lines = [line for index in "123" for line in run(plan, "--filter", "^ATests", "--skip", "skipped", "--shard", f"{index}/3")[1]]
        self.assertCountEqual(re.findall(r"Test (\S+) started", "\n".join(lines)), names)

    def test_a_shard_fails_if_one_of_its_tests_did_not_run(self):
        status, lines = run({"ATests.A/a()": "p", "ATests.A/b()": "x"}, "--shard", "1/1")
        self.assertEqual((status, lines[-2]), (1, "run-tests: these tests of the shard did not run: ATests.A/b()"))
