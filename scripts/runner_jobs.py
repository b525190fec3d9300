#!/usr/bin/env python3
"""Prints the jobs that one of GitHub's runners is to run, as a value for JOBS. None of them may then be skipped.

If chunkgate does not choose fanotify on the runner's kernel, the jobs that need it are left out and named in a warning.
"""

import argparse
import fnmatch
import sys

import job_queue
import jobs
from job_queue import Job, Needs

# Their nodes name an engine that older kernels do not allow: see cluster/kubernetes/test.
NAME_AN_ENGINE = {"kubernetes-fuse", "kubernetes-ipv6", "kubernetes-dual-stack"}
# The first job uses the build of the second, so they stay in one part.
RUNS_WITH = {"thread-sanitizer-peers": "thread-sanitizer"}


def divide(chosen: list[Job], count: int) -> list[list[Job]]:
    """Parts of similar length. They do not depend on the machine, so every job is in exactly one runner's part."""
    groups: dict[str, list[Job]] = {}
    for job in chosen:
        groups.setdefault(RUNS_WITH.get(job.name, job.name), []).append(job)
    parts: list[list[Job]] = [[] for _ in range(count)]
    for group in sorted(groups.values(), key=seconds, reverse=True):
        min(parts, key=seconds).extend(group)
    return parts


def seconds(part: list[Job]) -> int:
    return sum(job.seconds for job in part + job_queue.preparations(part))


def index_and_count(text: str) -> tuple[int, int]:
    index, count = map(int, text.split("/"))
    if not 1 <= index <= count:
        raise ValueError(text)
    return index, count


def main(arguments: list[str]) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tier", choices=jobs.TIERS, default="test")
    parser.add_argument("--part", type=index_and_count, default=(1, 1), metavar="I/N", help="only the Ith of N parts")
    parser.add_argument("names", nargs="*", metavar="JOB", help="only these jobs; a name may contain *")
    options = parser.parse_args(arguments)

    tier = jobs.TIERS[options.tier]
    for name in options.names:
        if not fnmatch.filter([job.name for job in tier], name):
            parser.error(f"--tier {options.tier} has no job named {name}")
    chosen = [job for job in tier if any(fnmatch.fnmatch(job.name, name) for name in options.names or ["*"])]
    index, count = options.part
    chosen = divide(chosen, count)[index - 1]
    release = job_queue.upstream_release()
    if not job_queue.chooses_fanotify(release):
        left_out = [job for job in chosen if job.needs == Needs.FANOTIFY or job.name in NAME_AN_ENGINE]
        chosen = [job for job in chosen if job not in left_out]
        print(
            f"::warning title=Tested without fanotify::chunkgate does not choose fanotify on Linux {release}, so the jobs "
            f"test the FUSE engine that it chooses there. Left out: {' '.join(job.name for job in left_out) or 'none'}",
            file=sys.stderr,
        )
    # An empty JOBS would select all of them.
    if not chosen:
        parser.error("no job is left to run")
    print(*(job.name for job in chosen))


if __name__ == "__main__":
    main(sys.argv[1:])
