"""Benchmarks/conditions.py, with samples of /proc/stat."""

import runpy
import sys
import unittest
from pathlib import Path
from unittest import mock

with mock.patch.dict(sys.modules, rig=mock.Mock()):
    MODULE = runpy.run_path(str(Path(__file__).resolve().parents[2] / "Benchmarks/conditions.py"))


class StealTime(unittest.TestCase):
    def is_excessive(self, before: str, after: str) -> bool:
        with mock.patch.object(Path, "read_text", side_effect=[f"cpu  {line}\ncpu0 1 1 1 1 1 1 1 1 0 0\n" for line in (before, after)]):
            return MODULE["StealTime"]().is_excessive()

    def test_a_round_on_a_crowded_host_counts(self) -> None:
        self.assertTrue(self.is_excessive("900000 0 0 0 0 0 0 0 0 0", "900080 0 100 130 40 0 0 650 0 0"))

    def test_only_the_time_since_the_start_counts(self) -> None:
        self.assertFalse(self.is_excessive("0 0 0 0 0 0 0 900000 0 0", "700 0 280 0 0 0 0 900020 0 0"))

    def test_the_wakeups_of_an_idle_machine_do_not_count(self) -> None:
        self.assertFalse(self.is_excessive("0 0 0 0 0 0 0 0 0 0", "10 0 10 960 0 0 0 20 0 0"))
