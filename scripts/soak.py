"""`make soak`: runs jobs in rotation, in rounds that each have a new seed."""

import math
import os
import random
import time

from job_queue import Job, Queue, Result


def next_round(rotation: list[Job], seconds: float, workers: int) -> list[Job]:
    """The first jobs, as many as the workers usually finish in that time. At least one, so that a long job gets its turn."""
    work = 0.0
    for count, job in enumerate(rotation):
        work += job.seconds * job.load(workers)
        if count and (work > seconds * workers or job.seconds > seconds):
            return rotation[:count]
    return rotation


def keep_finding(queue: Queue, result: Result, seed: str) -> str:
    """Saves the log where the job's next run leaves it alone. Returns a line for the report."""
    command = f"CHUNKD_TEST_SEED={seed} make soak JOBS={result.job.name}"
    path = queue.logs / "findings" / f"{result.job.name}-{seed}.log"
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"{command}\n{result.log}")
    return f"{command}    # {path}"


def run(queue: Queue, jobs: list[Job], minutes: float | None) -> bool:
    """Whether no job failed. Without `minutes`, each job runs once. A job that fails or is skipped leaves the rotation."""
    start = time.monotonic()
    end = math.inf if minutes is None else start + 60 * minutes
    rotation = sorted(jobs, key=lambda job: queue.records.last_pass(job.name))
    results: list[Result] = []
    findings, given = [], os.environ.get("CHUNKD_TEST_SEED")
    while rotation and time.monotonic() < end:
        seed = os.environ["CHUNKD_TEST_SEED"] = given or str(random.SystemRandom().getrandbits(32))
        given = None
        chosen = next_round(rotation, end - time.monotonic(), queue.workers)
        print(f"CHUNKD_TEST_SEED={seed} for", *(job.name for job in chosen), flush=True)
        ended = queue.run_all(chosen)
        results += ended
        findings += [keep_finding(queue, result, seed) for result in ended if result.is_failure]
        passed = {result.job for result in ended if result.status == 0}
        rotation = rotation[len(chosen) :] + [job for job in chosen if job in passed and minutes is not None]
    has_passed = queue.report(results, time.monotonic() - start)
    if findings:
        print("\nTo repeat the findings:", *findings, sep="\n")
    return has_passed
