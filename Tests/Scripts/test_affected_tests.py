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
        self.assertEqual(chosen("Sources/Core/ChunkCore/Version.swift"), ALWAYS | {"ChunkCoreTests"})

    def test_the_store_of_the_gate_selects_the_target_that_holds_its_tests(self):
        self.assertEqual(chosen("Sources/Gate/Gate/Store/BlobStore.swift"), ALWAYS | {"GateTests"})
        self.assertTrue((TOP / "Tests/Swift/GateTests/Store/ChunkStoreTests.swift").exists())

    def test_a_part_of_the_agent_also_selects_the_tests_of_a_whole_agent(self):
        for module in ("Cluster", "Fetching", "Images", "LazyIndex", "Mirror"):
            self.assertEqual(chosen(f"Sources/Node/{module}/Deep/File.swift"), ALWAYS | {f"{module}Tests", "AgentTests"})

    def test_only_existing_targets_are_selected(self):
        files = [f"{module.relative_to(TOP)}/File.swift" for module in TOP.glob("Sources/*/*")]
        self.assertEqual({name for name in chosen(*files) - ALWAYS if not (TOP / "Tests/Swift" / name).is_dir()}, set())

    def test_a_module_without_such_tests_selects_those_that_import_it(self):
        self.assertIn("AgentTests", chosen("Sources/Node/AgentTelemetry/Deep/File.swift"))

    def test_a_c_module_selects_the_tests_of_the_modules_that_use_it(self):
        self.assertIn("IntegrityTests", chosen("Sources/C/CHashLanes/file.c"))
        self.assertLessEqual({"PKITests", "PeerNetworkTests"}, chosen("Sources/C/CTLS/include/file.h"))

    def test_an_absolute_path_selects_the_same_tests(self):
        self.assertEqual(chosen(TOP / "Sources/Core/ChunkCore/Version.swift"), ALWAYS | {"ChunkCoreTests"})

    def test_a_changed_test_runs_unless_it_needs_root(self):
        self.assertEqual(chosen("Tests/Swift/MirrorTests/A.swift", "Tests/Swift/KernelTests/A.swift"), ALWAYS | {"MirrorTests"})
