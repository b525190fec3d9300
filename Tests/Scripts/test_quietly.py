"""scripts/quietly, which hides the build of `make demo`."""

import os
import pty
import subprocess
import unittest

from job_queue import ROOT

BUILD = "echo '[1/2] Compiling'; echo warning >&2; echo '[2/2] Linking'"


def quietly(script, stdout=subprocess.PIPE):
    command = [ROOT / "scripts/quietly", "Building", "sh", "-c", script]
    return subprocess.run(command, stdout=stdout, stderr=subprocess.PIPE, text=True, timeout=120)


class QuietlyTests(unittest.TestCase):
    def test_a_success_prints_one_line(self):
        done = quietly(BUILD)
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        self.assertRegex(done.stdout, r"\ABuilding: done in \d+ s\n\Z")

    def test_a_failure_prints_the_log_and_keeps_its_status(self):
        done = quietly(f"{BUILD}; exit 3")
        self.assertEqual((done.returncode, done.stdout), (3, "Building: failed\n"))
        self.assertEqual(done.stderr, "[1/2] Compiling\nwarning\n[2/2] Linking\n")

    def test_a_terminal_shows_the_steps_on_that_line(self):
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        self.addCleanup(os.close, terminal)
        quietly(BUILD, terminal)
        shown = b""
        while not shown.endswith(b"\n"):
            shown += os.read(screen, 4096)
        self.assertRegex(shown, rb"\A[^\n]*step 1 of 2[^\n]*step 2 of 2[^\n]*done in[^\n]*\n\Z")
