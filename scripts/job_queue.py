"""Runs test jobs side by side, each once, and reports their results and times."""

import concurrent.futures
import contextlib
import enum
import functools
import os
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

import scratch_disk
from job_records import Records

ROOT = Path(__file__).resolve().parent.parent
SKIPPED = 77
FAILED_LOG_LINES = 150
SUMMARY_LINES = 8
SUMMARY_COLUMNS = 300
# Every isolated job copies the machine's mounts, and would keep another job's images in use.
OWN_MOUNTS = ["unshare", "--mount", "sh", "-ec", 'mount --make-rshared /; exec "$@"', "-"]


class Needs(enum.Enum):
    NOTHING = enum.auto()
    ROOT = enum.auto()
    FANOTIFY = enum.auto()


@dataclass(frozen=True)
class Job:
    name: str
    # The usual time on two busy cores. It orders the queue and sets the time limit.
    seconds: int
    # For bash, at the top of the repository. Exit status 77 means that something had to be skipped.
    command: str
    needs: Needs = Needs.NOTHING
    # Keeps the machine's network and /run. Such jobs take turns, since their clusters would collide.
    downloads: bool = False
    # Needs the machine to itself.
    alone: bool = False
    # Uses less than a third of a core, so two such jobs share a worker.
    waits: bool = False
    # Runs a Kubernetes cluster, whose deadlines need a core. Two such jobs take three workers.
    heavy: bool = False
    # Downloads or builds what this job needs, before any job of the queue begins. Jobs may share them.
    after: tuple["Job", ...] = ()

    def load(self, workers: int) -> float:
        """How many of the workers it takes."""
        return min(workers, workers if self.alone else 1.5 if self.heavy else 0.5 if self.waits else 1)


@dataclass(frozen=True)
class Result:
    job: Job
    status: int
    seconds: float
    cpu_seconds: float
    log: str

    @property
    def is_failure(self) -> bool:
        return self.status != 0 and (self.status != SKIPPED or os.environ.get("CI") == "true")

    @property
    def counts(self) -> tuple[int, int]:
        """Passed and failed tests. A job that does not count its own is one test."""
        found = re.findall(r"\b(\d+) passed, (\d+) failed", self.log)
        passed, failed = map(int, found[-1]) if found else (int(self.status == 0), 0)
        return passed, max(failed, int(self.is_failure))

    @property
    def summary(self) -> list[str]:
        """The last lines of the log, which name the failed tests. CI services often show only the end of a run."""
        lines = self.log.rpartition("\nFailed:\n")[2].splitlines()
        return [line[:SUMMARY_COLUMNS] for line in lines if line.strip()][-SUMMARY_LINES:]

    def __str__(self) -> str:
        verdict = "FAILED" if self.is_failure else "skipped" if self.status == SKIPPED else "passed"
        return f"{verdict:8}{self.job.name:26}{self.seconds:6.0f} s, CPU {self.cpu_seconds:5.0f} s, {self.counts[0]:4} passed"


def preparations(jobs: list[Job]) -> list[Job]:
    return list(dict.fromkeys(step for job in jobs for step in job.after))


@functools.cache
def can_isolate() -> bool:
    return os.geteuid() == 0 and subprocess.run(["unshare", "--mount", "--net", "true"], capture_output=True, check=False).returncode == 0


def upstream_release(signature: Path = Path("/proc/version_signature")) -> str:
    """The running kernel's release. Ubuntu keeps its third number at 0, and ends this file with the upstream version."""
    try:
        found = re.search(r"\s(\d+\.\d+\.\d+)\s*$", signature.read_text())
    except FileNotFoundError:
        found = None
    return found[1] if found else os.uname().release


def chooses_fanotify(release: str) -> bool:
    """The rule of chunkgate's `auto`: docs/install/kernels.md."""
    version = tuple(int(part) for part in re.findall(r"\d+", release.partition("-")[0])[:3])
    return version >= (7, 0, 7) or (6, 18, 30) <= version < (6, 19)


def obstacle(needs: Needs) -> str | None:
    if needs != Needs.NOTHING and not can_isolate():
        return "needs root, with the right to create namespaces"
    if needs == Needs.FANOTIFY and not chooses_fanotify(upstream_release()):
        return "needs a kernel on which chunkgate chooses fanotify, such as Linux 7.0.7"
    return None


class Queue:
    def __init__(self, logs: Path, workers: int, programs: str) -> None:
        """`programs` is the fingerprint of those under test."""
        self.logs, self.workers, self.records = logs, workers, Records(logs, programs)
        self.running: set[subprocess.Popen[bytes]] = set()
        # Precedes the command of each isolated job.
        self.preamble = ""

    def remaining(self, jobs: list[Job]) -> list[Job]:
        return [job for job in jobs if self.records.seconds(job.name, job.command) is None]

    def run_job(self, job: Job) -> Result:
        if reason := obstacle(job.needs):
            return Result(job, SKIPPED, 0, 0, reason)
        isolate = ["--isolate"] if can_isolate() and not job.downloads else []
        mounts = OWN_MOUNTS if can_isolate() and job.downloads else []
        command = (self.preamble if isolate else "") + job.command
        limit = 300 + 4 * job.seconds
        path = self.logs / f"{job.name}.log"
        # Registries, containerd and their clients spend less CPU on garbage collection.
        environment = {"GOGC": "400", **os.environ, "CHUNKD_CLUSTER_DIR": f"/var/tmp/chunkd-{os.getpid()}-{job.name}"}
        self.records.forget(job.name)
        start = time.monotonic()
        with path.open("wb") as log:
            process = subprocess.Popen(
                [*mounts, str(ROOT / "scripts/contained"), *isolate, str(limit), "bash", "-euo", "pipefail", "-c", command],
                cwd=ROOT, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=subprocess.STDOUT,
            )  # fmt: skip
        self.running.add(process)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        self.running.discard(process)
        seconds = time.monotonic() - start
        if process.returncode == 0:
            self.records.add(job.name, job.command, seconds)
        return Result(job, process.returncode, seconds, usage.ru_utime + usage.ru_stime, path.read_text(errors="replace"))

    def run_together(self, jobs: list[Job]) -> list[Result]:
        results, workers = [], self.workers
        queued = sorted(jobs, key=lambda job: -job.seconds)
        started: dict[concurrent.futures.Future[Result], Job] = {}
        with concurrent.futures.ThreadPoolExecutor(2 * workers) as pool:
            try:
                while queued or started:
                    for job in list(queued):
                        if job.downloads and any(other.downloads for other in started.values()):
                            continue
                        if sum(other.load(workers) for other in (*started.values(), job)) <= workers:
                            queued.remove(job)
                            started[pool.submit(self.run_job, job)] = job
                    for future in concurrent.futures.wait(started, return_when=concurrent.futures.FIRST_COMPLETED).done:
                        del started[future]
                        results.append(future.result())
                        print(results[-1], flush=True)
            finally:
                pool.shutdown(wait=False, cancel_futures=True)
                for process in list(self.running):
                    process.terminate()
        return results

    def prepare(self, jobs: list[Job]) -> list[Result]:
        """Runs the preparations. Returns the results of the jobs that lack one, and so cannot run."""
        jobs = [job for job in jobs if not obstacle(job.needs)]
        missing = {step.job: step for step in self.run_together(preparations(jobs)) if step.status != 0}
        causes = {job: missing[step] for job in jobs for step in job.after if step in missing}
        return [Result(job, cause.status, 0, 0, f"{cause.log}It needs {cause.job.name}, which did not succeed\n")
                for job, cause in causes.items()]

    def run_all(self, jobs: list[Job]) -> list[Result]:
        self.logs.mkdir(parents=True, exist_ok=True)
        results = self.prepare(jobs)
        jobs = [job for job in jobs if job not in {result.job for result in results}]
        with contextlib.ExitStack() as cleanup:
            if can_isolate() and scratch_disk.is_needed(ROOT, self.logs, Path(os.environ.get("CHUNKD_PROGRAMS", ROOT))):
                print("The disk is nearly full, so the jobs get a file system of their own", flush=True)
                self.preamble = scratch_disk.mounting(cleanup.enter_context(scratch_disk.device()))
                cleanup.callback(setattr, self, "preamble", "")
            results += self.run_together([job for job in jobs if not job.alone])
            results += self.run_together([job for job in jobs if job.alone])
        return results

    def run(self, jobs: list[Job]) -> bool:
        """Whether no job failed."""
        start = time.monotonic()
        return self.report(self.run_all(jobs), time.monotonic() - start)

    def report(self, results: list[Result], seconds: float) -> bool:
        """Whether no job failed."""
        for result in results:
            if result.status != 0:
                lines = result.log.splitlines()[-FAILED_LOG_LINES if result.is_failure else -15 :]
                print(f"\n==== {result.job.name}: {'FAILED' if result.is_failure else 'skipped'}", *lines, sep="\n")
        failed = [result.job.name for result in results if result.is_failure]
        skipped = [result.job.name for result in results if result.status == SKIPPED]
        minutes, cpu_minutes = seconds / 60, sum(result.cpu_seconds for result in results) / 60
        print(f"\n{len(results)} jobs took {minutes:.1f} minutes and {cpu_minutes:.1f} CPU-minutes. Logs: {self.logs}")
        if skipped:
            print("Skipped, wholly or in part:", *skipped)
        for result in results:
            if result.is_failure:
                print(*(f"{result.job.name}: {line}" for line in result.summary), sep="\n")
        if failed:
            print("FAILED:", *failed)
        print(f"{sum(result.counts[0] for result in results)} passed, {sum(result.counts[1] for result in results)} failed")
        return not failed
