"""Benchmarks/publish, on a copy of the documents and the raw data."""

import json
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
DOCUMENTS = ["README.md", "docs/performance.md", "docs/performance.svg", "docs/reference/results.md"]


class Publish(unittest.TestCase):
    def setUp(self) -> None:
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.results = self.top / "Benchmarks/results"
        shutil.copytree(TOP / "Benchmarks/results", self.results)
        for name in [*DOCUMENTS, *(f"Benchmarks/{file}" for file in ("publish", "rows.py", "layer_rows.py", "chart.py"))]:
            (self.top / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(TOP / name, self.top / name)
        for path in self.results.glob("*.json"):
            self.mark(path.stem, busy=False, failed=False, passed=True)

    def mark(self, section: str, **fields: bool) -> None:
        path = self.results / f"{section}.json"
        path.write_text(json.dumps(json.loads(path.read_text(encoding="utf-8")) | fields))

    def publish(self) -> tuple[str, str]:
        """The text of all documents, and standard error."""
        done = subprocess.run([self.top / "Benchmarks/publish"], capture_output=True, text=True, timeout=60)
        self.assertEqual(done.returncode, 0, done.stderr)
        return "".join((self.top / name).read_text(encoding="utf-8") for name in DOCUMENTS), done.stderr

    def test_a_failed_or_disturbed_section_is_left_out_and_named(self) -> None:
        complete, _ = self.publish()
        for section, field, value in [("costs", "failed", True), ("model", "busy", True), ("page-cache", "busy", True),
                                      ("fleet", "busy", True), ("new-nodes", "failed", True), ("kills", "passed", False)]:
            with self.subTest(section=section, field=field):
                self.mark(section, **{field: value})
                refused, message = self.publish()
                self.assertIn(f"leaving out `{section}`", message)
                self.assertNotEqual(refused, complete)
                path = self.results / f"{section}.json"
                aside = path.rename(path.with_suffix(".aside"))
                self.assertEqual(self.publish(), (refused, ""), "as if it had never been measured")
                aside.rename(path)
                self.mark(section, **{field: not value})

    def test_a_busy_machine_does_not_exclude_a_simulation(self) -> None:
        quiet = self.publish()
        self.mark("gossip", busy=True)
        self.assertEqual(self.publish(), quiet)

    def test_the_documents_have_no_targets_or_verdicts(self) -> None:
        text, _ = self.publish()
        self.assertNotRegex(text, r"(?i)\b(targets?|missed|unreliable)\b|round failed")

    def test_a_rollout_appears_once_any_of_its_sections_is_measured(self) -> None:
        for path in self.results.glob("cloud-*.json"):
            path.unlink()
        self.assertNotRegex(self.publish()[0], "## Beside the fastest containerd|## Rollouts|first and second node")
        samples = [{"chunkd": {"seconds": seconds, "image_bytes": 1 << 30}, "baseline": {"seconds": 60}, "default": default}
                   for seconds, default in [(20, {"seconds": 100}), (40, None)]]
        section = {"machine": "m", "chunkd": "c", "containerd": "2.1", "pigz": "2", "samples": {"first": samples}}
        (self.results / "cloud-torch-loop.json").write_text(json.dumps(section))
        text, _ = self.publish()
        for title in ("PyTorch: first node", "First node"):
            self.assertIn(f"| {title} | `loop` | 30.00 s (20.00–40.00) | 60.00 s | 0.50 | 100.00 s | 2 |", text)
        section["samples"] = {"first": samples, "second": samples[:1]}
        (self.results / "cloud-torch-fanotify.json").write_text(json.dumps(section))
        self.assertIn("first and second node | 30.00 and 20.00 s | 60.00 s |", self.publish()[0])

    def test_the_offload_result_names_its_builds_and_what_is_computed(self) -> None:
        def save(name: str, **run: float) -> None:
            samples = {"month": [{"chunkd": run, "baseline": {"copies": 20}}]}
            section = {"machine": "m", "chunkd": "c", "containerd": "2.1", "pigz": "2", "samples": samples}
            (self.results / f"{name}.json").write_text(json.dumps(section))

        save("fleet-retained", builds=40, copies=1.1, unretained_copies=2, of_best=1.08, from_holders_percent=97, granted_without_access=0)
        text, _ = self.publish()
        self.assertIn("over 40 builds, if workers scale to zero every night | 1.10 copies | 20.00", text)
        self.assertIn("containerd's\ntraffic is computed", text)
        self.assertIn("| Those that succeed | 0 |", text)
        self.assertRegex(text, r"without retention \(computed\) \| 2.00 copies")

    def test_it_needs_no_results(self) -> None:
        shutil.rmtree(self.results)
        self.assertIn("Not measured.", self.publish()[0])
