"""Benchmarks/publish, on a copy of the documents and the raw data."""

import json
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
DOCUMENTS = ["README.md", "docs/performance.md", "docs/performance.svg"]


def pair(ours: float, theirs: float, **further: float) -> dict[str, object]:
    return {"chunkd": {"seconds": ours, **further}, "baseline": {"seconds": theirs, **further}}


class Publish(unittest.TestCase):
    def setUp(self) -> None:
        self.top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.results = self.top / "Benchmarks/results"
        shutil.copytree(TOP / "Benchmarks/results", self.results)
        for name in [*DOCUMENTS, *(f"Benchmarks/{file}" for file in ("publish", "rows.py", "chart.py"))]:
            (self.top / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(TOP / name, self.top / name)
        for path in self.results.glob("*.json"):
            self.mark(path.stem, busy=False, failed=False)

    def mark(self, section: str, **fields: bool) -> None:
        path = self.results / f"{section}.json"
        path.write_text(json.dumps(json.loads(path.read_text(encoding="utf-8")) | fields))

    def save(self, section: str, release: str = "9.0.0", **samples: object) -> None:
        conditions = {"machine": "m", "chunkd": f"chunkd {release} at abc", "containerd": "2.1"}
        (self.results / f"{section}.json").write_text(json.dumps(conditions | {"samples": samples}))

    def forget(self, pattern: str = "*") -> None:
        for path in self.results.glob(pattern):
            path.unlink()

    def publish(self) -> tuple[str, str]:
        """The text of all documents, and standard error."""
        done = subprocess.run([self.top / "Benchmarks/publish"], capture_output=True, text=True, timeout=60)
        self.assertEqual(done.returncode, 0, done.stderr)
        return "".join((self.top / name).read_text(encoding="utf-8") for name in DOCUMENTS), done.stderr

    def test_a_failed_or_disturbed_section_is_left_out_and_named(self) -> None:
        complete, _ = self.publish()
        for section, field, value in [("costs", "failed", True), ("model", "busy", True), ("cloud-node-fanotify", "busy", True),
                                      ("fleet", "busy", True), ("new-nodes", "failed", True)]:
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

    def test_the_documents_have_no_targets_or_verdicts(self) -> None:
        text, _ = self.publish()
        self.assertNotRegex(text, r"(?i)\b(targets?|missed|unreliable)\b|round failed")

    def test_a_start_has_a_row_once_it_is_measured(self) -> None:
        self.forget("cloud-*")
        self.assertNotRegex(self.publish()[0], "`cloud-|Later node: |starts in")
        first = [{"chunkd": {"seconds": seconds, "image_bytes": 1 << 30}, "baseline": {"seconds": 60}, "default": default}
                 for seconds, default in [(20, {"seconds": 100}), (40, None)]]
        self.save("cloud-torch-loop", first=first)
        self.assertIn("| PyTorch, 1,024 MiB | `loop` | 100.00 s | 60.00 s | 0.50 | 2 | 9.0.0 | `cloud-torch-loop` |", self.publish()[0])
        self.save("cloud-torch-fanotify", first=first, second=first[:1], traced=first[:1])
        text, _ = self.publish()
        self.assertIn("| Later node | First node, index and trace | First node, no index |", text)
        self.assertIn("| Later node: PyTorch with CUDA, 1,024 MiB | 20.00 s | 100.00 s | 60.00 s | 67% less | 1 | 9.0.0 |", text)
        self.assertIn("| First node: PyTorch with CUDA, 1,024 MiB | 30.00 s | 100.00 s | 60.00 s | 50% less | 2 | 9.0.0 |", text)
        self.assertIn("starts in 20.00 s** once a peer has it and it is indexed. The first node takes 30.00 s.", text)

    def test_a_row_names_the_samples_and_release_of_each_engine(self) -> None:
        self.forget()
        self.save("cloud-static-docker-fanotify", first=[pair(1, 2, image_bytes=1 << 20)] * 3)
        self.save("cloud-static-docker-loop", "8.0.0", first=[pair(5, 4, image_bytes=1 << 20)])
        self.assertIn("| 2.00 s, 4.00 s | 0.50 | **1.25** | 3, 1 | 9.0.0, 8.0.0 | `cloud-static-docker-ENGINE` |", self.publish()[0])

    def test_the_readme_names_the_worst_loss_of_each_kind_while_it_lasts(self) -> None:
        self.forget()
        self.save("model", first=[pair(3, 2)], later=[pair(1, 2)])
        self.save("model-90mb", **{"volume later": [pair(4, 2)]})
        text, _ = self.publish()
        self.assertEqual(re.findall(r"\| A model of .*", text),
                         ["| A model of 90 MB by a volume: later node | 4.00 s | 2.00 s | `hf download` |"])
        self.forget("model-*")
        self.save("model", first=[pair(1, 2)], later=[pair(1, 2)])
        self.assertNotIn("losses", self.publish()[0])

    def test_cpu_time_is_shown_by_role(self) -> None:
        self.forget()
        roles = {f"{role}_cpu_seconds": 1 for role in ("agent", "gate", "peers", "indexer", "registry", "others")}
        self.save("cloud-node-fanotify", second=[{"chunkd": roles | {"cpu_seconds": 6}, "baseline": {"cpu_seconds": 12}}])
        self.assertIn(f"| Node.js: later node |{' 1.00 s |' * 6} 6.00 s | 12.00 s | 0.50 | 1 | `cloud-node-fanotify` |", self.publish()[0])

    def test_a_history_names_its_builds_and_its_baseline(self) -> None:
        run = {"builds": 40, "registry_bytes": 11 << 20, "plain_bytes": 200 << 20, "copies": 1.5, "best_copies": 1.25}
        for name in ("fleet", "fleet-tight"):
            self.save(name, month=[{"chunkd": run, "baseline": {"copies": 20}}])
        text, _ = self.publish()
        self.assertIn("a month of 40 builds | 11 MiB | 200 MiB |", text)
        self.assertIn("containerd's traffic in it is computed", text)
        self.assertIn("half that budget, 40 builds | 1.50 copies | 1.25 copies | **1.20** | the best possible choice |", text)

    def test_a_bucket_is_compared_with_the_better_rival_that_finished(self) -> None:
        self.forget()
        self.save("buckets-minio", **{f"{nodes} {rival}": [pair(10, seconds, copies=2)] for nodes in ("first", "later", "eight")
                                      for rival, seconds in (("kserve", 40), ("runai", 20))})
        failed = {"chunkd": {"copies": 2}, "baseline": None}
        self.save("buckets-slowdown", kserve=[failed, failed], runai=[failed, failed | {"baseline": {"copies": 4}}])
        text, _ = self.publish()
        self.assertIn("| MinIO | 20.00 s, Run:ai | 0.50 | 0.50 | 20.00 s, Run:ai | 0.50 | 2.00 copies | 1 |", text)
        self.assertIn("| 2.00 copies | 4.00 copies | 0.50 | Run:ai | 2 (baseline: 1) |", text)

    def test_it_needs_no_results(self) -> None:
        shutil.rmtree(self.results)
        self.assertIn("Not measured.", self.publish()[0])
