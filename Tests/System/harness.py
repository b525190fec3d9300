"""What the fixtures of the scenarios are made of."""

import contextlib
import itertools
import os
import subprocess
import time
from pathlib import Path

import pytest
import rig
from rig import cri
from rig.containers import Disk

SKIPPED = 77
# "passed", "failed" or "skipped". A test that was interrupted has none.
OUTCOME = pytest.StashKey[str]()


def has_passed(request):
    return request.node.stash.get(OUTCOME, None) == "passed"


@contextlib.contextmanager
def on_failure(request, action):
    """For a test's fixture. Calls `action` if the test fails or is interrupted, or if the fixture's own checks fail."""
    try:
        yield
    except BaseException:
        action()
        raise
    if request.node.stash.get(OUTCOME, "failed") == "failed":
        action()


class Shared(contextlib.ExitStack):
    """Nodes that consecutive tests of one kind share. After a failure, the next test gets new ones."""

    def __init__(self):
        super().__init__()
        self.value, self.kind, self.count = None, None, 0

    @contextlib.contextmanager
    def use(self, request, create, kind=None):
        """`create` returns a context manager. It may use `count` to name a directory."""
        if self.value is None or kind != self.kind:
            self.close()
            self.count += 1
            self.value, self.kind = self.enter_context(create()), kind
            self.callback(setattr, self, "value", None)
        # The rig's nodes keep their logs when they end with an exception.
        with on_failure(request, lambda: self.__exit__(rig.Failed, rig.Failed(f"{request.node.name} has failed"), None)):
            yield self.value


@contextlib.contextmanager
def container_disk(config, gibibytes):
    """The directory of a new file system, with the containerd of --containerd on PATH."""
    disk = Disk(f"{rig.WORK}/disk")
    disk.SIZE = gibibytes << 30
    with contextlib.ExitStack() as ending:
        try:
            ending.enter_context(cri.using_release(config.option.containerd))
        except rig.Failed as error:
            pytest.skip(str(error))
        print(f"containerd {cri.version()}")
        yield Path(ending.enter_context(disk).directory)


def run_isolated(item, wrapper):
    """Runs a test in a second pytest, behind a command that isolates it and limits its time."""
    variables = {"CHUNKD_PROGRAMS": rig.PROGRAMS, "CHUNKD_CLUSTER_DIR": f"{rig.CLUSTER}-in", "CHUNKD_TEST_SEED": str(rig.SEED),
                 "CHUNKD_CONTAINERD": rig.CONTAINERD or "", "CHUNKD_DOCKER": rig.DOCKER or ""}
    command = [*wrapper, "scripts/pytest", item.nodeid, "--isolated", "-m", "isolated", "-qq"]
    process = subprocess.Popen(command, cwd=rig.TOP, env=os.environ | variables, stdin=subprocess.DEVNULL)
    try:
        status = process.wait()
    finally:
        # Unlike a kill, this lets it remove its mounts.
        process.terminate()
        process.wait(60)
    if status == SKIPPED:
        pytest.skip("see the output above")
    if status != 0:
        pytest.fail(f"status {status}: see the output above", pytrace=False)


def history_numbers(options, first, default_count):
    """Consecutive numbers, until --histories or --seconds is reached."""
    end = time.monotonic() + (options.seconds or float("inf"))
    count = default_count if options.histories is None and not options.seconds else options.histories
    return itertools.takewhile(lambda _: time.monotonic() < end, itertools.islice(itertools.count(first), count))


def arrange(items, package, modules, key=lambda item: ()):
    """Sorts the tests of a package by `key`, and then by these names of modules. Other modules come last."""
    def position(item):
        module = item.path.stem.removeprefix("test_")
        return key(item), modules.index(module) if module in modules else len(modules)

    places = [place for place, item in enumerate(items) if item.module.__package__ == package]
    for place, item in zip(places, sorted((items[place] for place in places), key=position), strict=True):
        items[place] = item
