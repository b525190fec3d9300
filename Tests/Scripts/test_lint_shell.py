"""scripts/lint-shell reports what shellcheck does. Run with PYTHONPATH=scripts."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from job_queue import ROOT

BASE = """# shellcheck shell=bash disable=SC2034
set -euo pipefail
nodes=(1 2)
port=80 state=$(mktemp -d)
"""
COMMON = """# shellcheck shell=bash disable=SC2034,SC2154
# shellcheck source=base.sh
. "$(dirname "$0")/base.sh"
pod() {
    local hidden
    echo "$image"
}
read -r typed
"""
START = '#!/bin/bash\n# shellcheck source=common.sh\n. "$(dirname "$0")/common.sh"\n'


@unittest.skipUnless(shutil.which("shellcheck"), "needs shellcheck")
class LintShellTests(unittest.TestCase):
    def setUp(self):
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (self.top / "base.sh").write_text(BASE)
        (self.top / "common.sh").write_text(COMMON)

    def run_on(self, body, *command, **variables):
        (self.top / "scenario").write_text(f"{START}{body}\n")
        done = subprocess.run(command, cwd=self.top, env=os.environ | variables, capture_output=True, text=True, timeout=120)
        return done.returncode, done.stdout

    def test_faults_that_involve_a_shared_script_are_found(self):
        faults = {"SC2154": 'echo "$stat"', "SC2034": "imag=1", "SC2128": 'echo "$nodes"', "SC2086": "ls $state", "SC2178": "nodes=1; pod"}
        for code, body in faults.items():
            with self.subTest(code):
                found = self.run_on(body, ROOT / "scripts/lint-shell", "scenario")
                self.assertEqual(found, self.run_on(body, "shellcheck", "--external-sources", "scenario"))
                self.assertIn(code, found[1])

    def test_a_fault_of_a_shared_script_is_found(self):
        (self.top / "common.sh").write_text(COMMON + "ls $1\n")
        status, report = self.run_on("pod", ROOT / "scripts/lint-shell", "scenario", "common.sh")
        self.assertEqual(status, 1)
        self.assertRegex(report, "(?s)In common.sh.*SC2086")

    def test_what_an_outline_lacks_fails_no_script(self):
        self.assertEqual(self.run_on('echo "$typed"', ROOT / "scripts/lint-shell", "scenario"), (0, ""))

    def test_a_clean_script_is_checked_only_with_the_outlines(self):
        wrapper = self.top / "shellcheck"
        wrapper.write_text(f'#!/bin/sh\npwd >>{self.top}/places\nexec {shutil.which("shellcheck")} "$@"\n')
        wrapper.chmod(0o755)
        body = 'image=a; cd "$state"; pod "${nodes[@]}" $port'
        self.assertEqual(self.run_on(body, ROOT / "scripts/lint-shell", "scenario", PATH=f"{self.top}:{os.environ['PATH']}"), (0, ""))
        (place,) = (self.top / "places").read_text().splitlines()
        self.assertNotEqual(place, str(self.top))
