"""Benchmarks/compare: its rules, and its order of runs."""

import json
import runpy
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

BENCHMARKS = Path(__file__).resolve().parents[2] / "Benchmarks"
MODULE = runpy.run_path(str(BENCHMARKS / "comparison.py"))
numbers, differences = MODULE["numbers"], MODULE["differences"]
MIB = 1 << 20
# Stands in for Benchmarks/run. The programs' directory has the number to report.
RUN = """
import json, os, pathlib, sys
programs = pathlib.Path(os.environ["CHUNKD_PROGRAMS"])
with open(programs.parent / "order", "a") as order:
    print(programs.name, file=order)
samples = {"first": [{"chunkd": {"copies": float((programs / "chunkd").read_text())}, "baseline": None}]}
run = {"chunkd": programs.name, "busy": False, "seconds": 1, "samples": samples}
pathlib.Path(sys.argv[-1], sys.argv[1] + ".json").write_text(json.dumps(run))
"""


def is_worse(key, old, news):
    (difference,) = differences([({("sample", key): old}, {("sample", key): new}) for new in news])
    return difference.is_regression


class RuleTests(unittest.TestCase):
    def test_counts_may_grow_by_a_tenth_and_memory_by_a_fifth(self):
        limits = {"received_bytes": 1.1, "bytes": 1.1, "copies": 1.1, "requests": 1.1, "rss_bytes": 1.2, "peak_bytes": 1.2, "peak_mib": 1.2}
        for key, limit in limits.items():
            found = [is_worse(key, 100 * MIB, [100 * MIB * factor] * 6) for factor in (0.5, limit - 0.01, limit + 0.01)]
            self.assertEqual(found, [False, False, True], key)

    def test_a_count_is_judged_by_the_median_of_any_number_of_pairs(self):
        self.assertEqual([is_worse("copies", 1, news) for news in ([1, 1, 9], [0.9, 1.2, 1.2], [1.2])], [False, True, True])

    def test_a_time_must_be_worse_in_all_of_six_pairs(self):
        cases = {(1.2,) * 6: True, (1.01, 1.01, 1.2, 1.2, 1.2, 1.2): True, (1.14,) * 6: False, (1, 2, 2, 2, 2, 2): False, (2,) * 5: False}
        for key in "seconds", "agent_cpu_seconds", "open_microseconds":
            self.assertEqual({news: is_worse(key, 1, news) for news in cases}, cases)

    def test_growth_from_nothing_fails_unless_it_is_noise(self):
        cases = {("registry_bytes", 0): False, ("registry_bytes", 2000): False, ("registry_bytes", MIB): True, ("copies", 0.001): False,
                 ("copies", 0.1): True, ("failed_reads", 1): True}  # fmt: skip
        self.assertEqual({(key, new): is_worse(key, 0, [new] * 6) for key, new in cases}, cases)

    def test_more_of_a_good_thing_is_no_regression(self):
        for key in "from_holders", "retained_bytes", "seed":
            self.assertFalse(is_worse(key, MIB, [9 * MIB] * 6), key)

    def test_a_count_that_disappears_fails(self):
        always, once = ("sample", "copies"), ("rare", "copies")
        found = differences([({always: 1, once: 1}, {}), ({always: 1}, {})])
        self.assertEqual([(difference.name, difference.is_regression) for difference in found], [(always, True)])

    def test_a_run_counts_with_the_medians_of_chunkds_numbers(self):
        runs = [{"chunkd": {"seconds": value, "model": "m", "registry": {"bytes": 2 * value}}, "baseline": {"seconds": 7}}
                for value in (1, 9, 2)]  # fmt: skip
        self.assertEqual(numbers({"first": runs}), {("first", "seconds"): 2, ("first", "registry", "bytes"): 4})

    def test_every_published_section_equals_itself(self):
        sections = [json.loads(path.read_text()).get("samples") for path in BENCHMARKS.glob("results/*.json")]
        for run in map(numbers, filter(None, sections)):
            found = differences([(run, run)] * 6)
            self.assertEqual({(difference.is_regression, *difference.ratios) for difference in found}, {(False, 1, 1, 1, 1, 1, 1)})


class CommandTests(unittest.TestCase):
    def compare(self, new_copies):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.top / "Benchmarks").mkdir()
        for name in "compare", "comparison.py":
            shutil.copy(BENCHMARKS / name, self.top / "Benchmarks")
        (self.top / "Benchmarks/run").write_text(f"#!{sys.executable}{RUN}")
        (self.top / "Benchmarks/run").chmod(0o755)
        for side, copies in ("old", "1"), ("new", new_copies):
            (self.top / side).mkdir()
            for name in "chunkgate", "chunkd", "chunksnap", "chunkctl":
                (self.top / side / name).write_text(copies)
        command = [sys.executable, "Benchmarks/compare", "old", "new", "--pairs", "2", "costs"]
        return subprocess.run(command, cwd=self.top, capture_output=True, text=True, timeout=120)

    def test_the_releases_take_turns(self):
        done = self.compare("1.05")
        self.assertEqual((done.returncode, (self.top / "order").read_text().split()), (0, ["old", "new", "new", "old"]), done.stderr)
        self.assertRegex(done.stdout, r"first: copies +1 +1.05 +1.05  1.05 to 1.05\n")

    def test_a_regression_fails(self):
        done = self.compare("1.14")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, "costs: first: copies .* WORSE")

    def test_a_failed_run_fails(self):
        done = self.compare("no number")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stderr, "(?s)ValueError.*costs failed or saved no samples with .*/new")
