"""scripts/affected-tests, which selects the tests of `make check`."""

import subprocess
import unittest
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
ALWAYS = {"FuzzTests", "RepositoryTests"}


def chosen(*files):
    pattern = subprocess.check_output([TOP / "scripts/affected-tests", *files], text=True, timeout=60)
    return set(pattern.strip().removeprefix("^(").removesuffix(")[.]").split("|"))


class AffectedTests(unittest.TestCase):
    def test_a_document_selects_only_the_checks_of_the_repository(self):
        self.assertEqual(chosen("docs/use/limits.md"), ALWAYS)

    def test_a_module_selects_the_tests_named_after_it(self):
        self.assertEqual(chosen("Sources/Core/ChunkModel/Version.swift"), ALWAYS | {"ChunkModelTests"})

    def test_a_module_without_such_tests_selects_those_that_import_it(self):
        self.assertIn("AgentTests", chosen("Sources/Node/Fetching/Deep/File.swift"))

    def test_a_changed_test_runs_unless_it_needs_root(self):
        self.assertEqual(chosen("Tests/MirrorTests/A.swift", "Tests/KernelTests/A.swift"), ALWAYS | {"MirrorTests"})
