"""The workflows in .github, and how scripts/runner_jobs.py selects their jobs. Run with PYTHONPATH=scripts."""

import contextlib
import io
import json
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import job_queue
import jobs
import runner_jobs

# `make deps` installs PyYAML for the distribution's Python, which may not be this one.
READ = ["/usr/bin/python3", "-c", "import json, sys, yaml; json.dump(yaml.safe_load(open(sys.argv[1]))['jobs'], sys.stdout)"]
WORKFLOWS = {path.stem: json.loads(subprocess.check_output([*READ, path])) for path in job_queue.ROOT.glob(".github/workflows/*.yml")}
LONG = WORKFLOWS["test-long"]["test-long"]
ROWS = LONG["strategy"]["matrix"]["include"]
# For the packages, the downloads and the build, on two slow cores.
PREPARATION_MINUTES = 60
# Keeps a release in $RELEASE, and fails where gh does.
GH = """#!/bin/bash -e
case $2 in
view) test -d "$RELEASE" ;;
create) mkdir "$RELEASE"; [[ $* != *--draft* ]] || touch "$RELEASE/draft" ;;
upload) [[ $4 = --clobber ]]; cp "$5" "$RELEASE"; [ -z "$INTERRUPT" ]; cp "${@:5}" "$RELEASE" ;;
edit) [[ $4 = --draft=false ]]; rm -f "$RELEASE/draft" ;;
*) exit 2 ;;
esac
"""


def select(release, *arguments):
    """The names of the jobs, and the warning."""
    with (
        mock.patch.object(job_queue, "upstream_release", return_value=release),
        contextlib.redirect_stdout(io.StringIO()) as names,
        contextlib.redirect_stderr(io.StringIO()) as warning,
    ):
        runner_jobs.main(list(arguments))
    return names.getvalue().split(), warning.getvalue()


def jobs_of(row, release="7.0.14"):
    return select(release, "--tier", row["tier"], *row["jobs"].split())[0]


class SelectionTests(unittest.TestCase):
    def test_with_fanotify_nothing_is_left_out(self):
        names, warning = select("7.0.14")
        self.assertEqual((sorted(names), warning), (sorted(job.name for job in jobs.TEST), ""))

    def test_without_fanotify_every_job_is_run_or_named(self):
        for name, tier in jobs.TIERS.items():
            names, warning = select("6.17.13", "--tier", name)
            left_out = set(warning.partition("Left out: ")[2].split()) - {"none"}
            self.assertRegex(warning, "^::warning .*Linux 6.17.13")
            self.assertCountEqual([*names, *left_out], [job.name for job in tier])
            self.assertEqual(left_out - runner_jobs.NAME_AN_ENGINE, {job.name for job in tier if job.needs == jobs.FANOTIFY})

    def test_clusters_that_need_a_newer_kernel_are_left_out(self):
        lines = (job_queue.ROOT / "cluster/kubernetes/test").read_text().splitlines()
        clusters = [line.split("|") for line in lines if line.count("|") == 3]
        named = {f"kubernetes-{name}" for name, nodes, *_ in clusters if ":fanotify" in nodes or ":fuse" in nodes}
        self.assertEqual(named & {job.name for job in jobs.LONG + jobs.SOAK}, runner_jobs.NAME_AN_ENGINE)

    def test_every_cluster_has_a_job(self):
        names = subprocess.check_output([job_queue.ROOT / "cluster/kubernetes/test", "list"], text=True).split()
        commands = [job.command for job in jobs.TEST + jobs.LONG + jobs.SOAK]
        self.assertEqual([name for name in names if f"cluster/kubernetes/test {name}" not in commands], [])

    def test_an_unknown_name_or_an_empty_selection_is_an_error(self):
        for arguments in ["chaos", "absent"], ["kernel-*"], ["--part", "0/2"]:
            with self.assertRaises(SystemExit):
                select("6.17.13", *arguments)

    def test_the_parts_cover_the_long_tier_and_the_rotation_once(self):
        for tier in "long", "soak":
            parts = [jobs_of(row) for row in ROWS if "containerd" not in row and row["tier"] == tier]
            self.assertCountEqual([name for part in parts for name in part], [job.name for job in jobs.TIERS[tier]])
        self.assertTrue(any({"thread-sanitizer", "thread-sanitizer-peers"} <= set(part) for part in parts))

    def test_each_part_fits_its_limit_even_if_its_jobs_take_turns(self):
        self.assertLessEqual(LONG["timeout-minutes"], 360)
        for row in ROWS:
            names = jobs_of(row)
            minutes = runner_jobs.seconds([job for job in jobs.TIERS[row["tier"]] if job.name in names]) / 60
            self.assertLess(PREPARATION_MINUTES + minutes, LONG["timeout-minutes"], f"{row['name']}: divide the tier into more parts")
            self.assertTrue(jobs_of(row, "6.17.13"))


class RerunTests(unittest.TestCase):
    def test_a_second_attempt_may_upload_its_artifacts(self):
        steps = [step for workflow in WORKFLOWS.values() for job in workflow.values() for step in job.get("steps", [])]
        self.assertEqual({step["with"].get("overwrite") for step in steps if "upload-artifact" in step.get("uses", "")}, {True})

    def test_publish_downloads_only_the_builds(self):
        built = [row["architecture"] for row in WORKFLOWS["release"]["build"]["strategy"]["matrix"]["include"]]
        steps = WORKFLOWS["release"]["publish"]["steps"]
        patterns = [step["with"].get("pattern") for step in steps if "download-artifact" in step.get("uses", "")]
        self.assertEqual(patterns, ["{" + ",".join(built) + "}"])

    def test_a_second_attempt_completes_an_interrupted_release(self):
        script = WORKFLOWS["release"]["publish"]["steps"][-1]["run"]
        top = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (top / "gh").write_text(GH)
        (top / "gh").chmod(0o755)

        def attempt(interrupt):
            work = Path(tempfile.mkdtemp(dir=top))
            for architecture in "amd64", "arm64":
                (work / f".build/artifacts/{architecture}/packages").mkdir(parents=True)
                for name in "image.spdx.json", "packages/SHA256SUMS", f"packages/chunkd_{architecture}.deb":
                    (work / f".build/artifacts/{architecture}/{name}").touch()
            variables = {"PATH": f"{top}:{os.defpath}", "GITHUB_REF_NAME": "v1.0.0", "RELEASE": top / "release", "INTERRUPT": interrupt}
            done = subprocess.run(["bash", "-eo", "pipefail", "-c", script], cwd=work, env=variables, timeout=60)
            return done.returncode, set(os.listdir(top / "release"))

        self.assertEqual(attempt("yes"), (1, {"SHA256SUMS", "draft"}))
        files = {"SHA256SUMS", "chunkd_amd64.deb", "chunkd_arm64.deb", "chunkd-image-amd64.spdx.json", "chunkd-image-arm64.spdx.json"}
        self.assertEqual(attempt(""), (0, files))
