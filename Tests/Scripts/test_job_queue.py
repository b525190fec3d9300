"""The queue of `make test`, and scripts/contained. Run with PYTHONPATH=scripts."""

import contextlib
import io
import os
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import job_queue
import job_records
import jobs
import scratch_disk
from job_queue import Job, Needs, Queue


class QueueTests(unittest.TestCase):
    def setUp(self):
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, CI="false"))

    def run_jobs(self, *queued, workers=2):
        with contextlib.redirect_stdout(io.StringIO()) as output:
            passed = Queue(self.directory, workers, "programs").run(list(queued))
        return passed, output.getvalue().splitlines()

    def test_a_failure_runs_once_shows_its_log_and_stops_no_other_job(self):
        runs = self.directory / "runs"
        passed, lines = self.run_jobs(Job("bad", 2, f"echo >>{runs}; echo why; false; true"), Job("good", 1, "echo 7 passed, 0 failed"))
        self.assertEqual((passed, lines[-2:], runs.read_text()), (False, ["FAILED: bad", "7 passed, 1 failed"], "\n"))
        self.assertIn("why", lines)

    def test_the_output_ends_with_the_failed_tests_of_every_job(self):
        _, lines = self.run_jobs(*(Job(name, 1, f"seq 200; echo Failed:; echo test of {name}; false") for name in "ab"), workers=1)
        self.assertEqual(lines[-4:-1], ["a: test of a", "b: test of b", "FAILED: a b"])

    def test_the_exit_status_overrules_a_jobs_own_count(self):
        passed, lines = self.run_jobs(Job("late", 1, "echo 3 passed, 0 failed; exit 1"))
        self.assertEqual((passed, lines[-1]), (False, "3 passed, 1 failed"))

    def test_skips_are_named_and_fail_in_ci(self):
        self.enterContext(mock.patch.object(job_queue, "can_isolate", return_value=False))
        for job in Job("skip", 1, "exit 77"), Job("skip", 1, "false", Needs.ROOT), Job("skip", 1, "false", Needs.FANOTIFY):
            passed, lines = self.run_jobs(job)
            self.assertEqual((passed, lines[-2]), (True, "Skipped, wholly or in part: skip"))
            with mock.patch.dict(os.environ, CI="true"):
                self.assertFalse(self.run_jobs(job)[0])

    @unittest.skipUnless(job_queue.can_isolate(), "needs root")
    def test_on_a_nearly_full_disk_jobs_get_an_empty_one(self):
        self.assertEqual([scratch_disk.is_too_full(250 << 30, free << 30) for free in (42, 52, 60)], [True, True, False])
        self.enterContext(mock.patch.object(scratch_disk, "is_needed", return_value=True))
        self.enterContext(mock.patch.object(scratch_disk, "MAX_SIZE", 64 << 20))
        command = "cd /; [ $(df --output=source /tmp /var/tmp | grep -c ^/dev/loop) = 2 ]; [ -z $(ls /tmp) ]; [ -k /var/tmp ]"
        passed, lines = self.run_jobs(Job("one", 1, command), Job("two", 1, command))
        self.assertTrue(passed, lines)

    def test_long_jobs_come_first_and_exclusive_ones_last(self):
        order = self.directory / "order"
        queued = [Job(name, seconds, f"echo {name} >>{order}", alone=name == "c") for name, seconds in (("c", 9), ("b", 1), ("a", 5))]
        self.run_jobs(*queued, workers=1)
        self.assertEqual(order.read_text().split(), ["a", "b", "c"])

    def test_two_waiting_jobs_share_a_worker_but_not_with_a_busy_one(self):
        meet = "cd {}; touch {}; until [ -e a ] && [ -e b ]; do sleep 0.01; done; echo waited >>order"
        first, second = (Job(name, seconds, meet.format(self.directory, name), waits=True) for name, seconds in (("a", 3), ("b", 1)))
        self.run_jobs(first, Job("busy", 2, f"echo busy >>{self.directory}/order"), second, workers=1)
        self.assertEqual((self.directory / "order").read_text().split(), ["waited", "waited", "busy"])

    def test_two_clusters_take_three_workers(self):
        count = f"cd {self.directory}; mkdir -p running; touch running/$$; ls running | wc -l >>counts"
        meet = f"{count}; until [ $(wc -l <counts) -ge 2 ]; do sleep 0.01; done; sleep 0.2; rm running/$$"
        self.run_jobs(*(Job(name, 1, meet, heavy=True) for name in "abc"), workers=3)
        self.assertEqual(max((self.directory / "counts").read_text().split()), "2")

    def test_a_shared_preparation_runs_once_before_every_job(self):
        def logged(name, seconds, **options):
            return Job(name, seconds, f"echo {name} >>{self.directory}/order", **options)

        get = logged("get", 1, downloads=True)
        _, lines = self.run_jobs(logged("a", 9), logged("b", 3, after=(get,)), logged("c", 2, after=(get,)), workers=1)
        self.assertEqual(((self.directory / "order").read_text().split(), lines[-1]), (["get", "a", "b", "c"], "3 passed, 0 failed"))

    def test_a_job_without_its_preparation_does_not_run_and_says_why(self):
        for status, expected in (1, (False, "FAILED: needy")), (77, (True, "Skipped, wholly or in part: needy")):
            get = Job("get", 1, f"echo no network; exit {status}")
            passed, lines = self.run_jobs(Job("needy", 1, f"touch {self.directory}/ran", after=(get,)), Job("other", 1, "true"))
            self.assertEqual((passed, lines[-2]), expected)
            self.assertIn("no network", lines)
            self.assertRegex(lines[-1], "^1 passed")
            self.assertFalse((self.directory / "ran").exists())

    def test_nothing_is_downloaded_for_a_job_that_cannot_run(self):
        self.enterContext(mock.patch.object(job_queue, "can_isolate", return_value=False))
        self.assertTrue(self.run_jobs(Job("skip", 1, "true", Needs.ROOT, after=(Job("get", 1, "false"),)))[0])
        self.assertFalse((self.directory / "get.log").exists())

    def test_jobs_that_share_the_machines_network_take_turns_beside_other_jobs(self):
        hold = f"cd {self.directory}; mkdir held; until [ -e other ]; do sleep 0.01; done; rmdir held"
        first, second = (Job(name, 2, hold, downloads=True) for name in "ab")
        passed, lines = self.run_jobs(first, second, Job("other", 1, f"touch {self.directory}/other"))
        self.assertTrue(passed, lines)

    @unittest.skipUnless(job_queue.can_isolate(), "needs root")
    def test_a_job_that_downloads_has_the_machines_network_and_its_own_mounts(self):
        same = f"[ $(readlink /proc/self/ns/$kind) != $(readlink /proc/{os.getpid()}/ns/$kind) ] || echo $kind"
        self.run_jobs(Job("one", 1, f"for kind in mnt net; do {same}; done", downloads=True))
        self.assertEqual((self.directory / "one.log").read_text(), "net\n")

    @unittest.skipUnless(job_queue.can_isolate(), "needs root")
    def test_no_process_of_a_job_is_the_last_one_with_its_mounts(self):
        command = "grep -q scripts/contained /proc/$PPID/cmdline; [ /proc/$PPID/ns/mnt -ef /proc/$$/ns/mnt ]"
        passed, lines = self.run_jobs(Job("isolated", 1, command), Job("downloads", 1, command, downloads=True))
        self.assertTrue(passed, lines)

    def test_only_a_pass_of_the_same_command_on_the_same_programs_counts(self):
        marker = self.directory / "marker"
        marker.touch()
        good, bad, skipped = Job("good", 1, f"test -e {marker}"), Job("bad", 1, "false"), Job("skipped", 1, "exit 77")
        self.run_jobs(good, bad, skipped)
        queue, changed = Queue(self.directory, 1, "programs"), Job("good", 1, "true")
        self.assertEqual(queue.remaining([good, bad, skipped, changed]), [bad, skipped, changed])
        self.assertEqual(Queue(self.directory, 1, "other programs").remaining([good]), [good])
        marker.unlink()
        self.run_jobs(good)
        self.assertEqual(queue.remaining([good]), [good])

    def test_programs_are_known_by_their_sources_or_else_their_content(self):
        def after(name, content):
            (self.directory / name).write_text(content)
            return job_records.fingerprint(self.directory)

        for name in job_records.PROGRAMS:
            (self.directory / name).touch()
        self.assertNotEqual(after("chunkd", "1"), after("chunkd", "2"))
        self.assertEqual(after("sources.sha256", "a"), after("chunkd", "3"))
        self.assertNotEqual(after("sources.sha256", "a"), after("sources.sha256", "b"))

    def test_kernels(self):
        good, bad = ["7.0.7", "7.3.0-rc1", "6.18.30+deb14-amd64", "8.1"], ["7.0.0-28-generic", "6.19.10", "6.18.29", "6.1.0-40-amd64"]
        self.assertEqual([release for release in good + bad if job_queue.chooses_fanotify(release)], good)

    def test_ubuntus_kernels_are_judged_by_their_upstream_version(self):
        signature = self.directory / "version_signature"
        self.assertEqual(job_queue.upstream_release(signature), os.uname().release)
        for text, release in ("Ubuntu 7.0.0-1017.17-azure 7.0.14\n", "7.0.14"), ("Ubuntu 7.0.0-1017.17-azure\n", os.uname().release):
            signature.write_text(text)
            self.assertEqual(job_queue.upstream_release(signature), release)

    def test_job_names_are_unique(self):
        for tier in jobs.TIERS.values():
            tier = tier + job_queue.preparations(tier)
            self.assertEqual(len({job.name for job in tier}), len(tier))


class ContainedTests(unittest.TestCase):
    def contained(self, seconds, script):
        command = [job_queue.ROOT / "scripts/contained", str(seconds), "sh", "-c", script]
        return subprocess.run(command, capture_output=True, text=True, timeout=120)

    def test_a_daemon_does_not_outlive_its_job(self):
        done = self.contained(100, "setsid sh -c 'sleep 1000 >/dev/null & echo $!' ; exit 3")
        self.assertEqual(done.returncode, 3)
        self.assertFalse(Path("/proc", str(int(done.stdout))).exists())

    def test_a_job_that_hangs_fails(self):
        self.assertEqual(self.contained(0.1, "exec sleep 1000").returncode, 124)
