"""The options and fixtures of all scenarios, and their report to the test queue."""

import argparse
import os
import signal

import harness
import pytest
import rig


def shard(text):
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise ValueError(text)
    return slice(number - 1, None, count)


def pytest_addoption(parser):
    add = parser.getgroup("chunkd").addoption
    add("--containerd", default="2.1", metavar="RELEASE", help="1.7, 2.1 (the default), or the directory of a release")
    add("--previous", type=os.path.abspath, metavar="PROGRAMS", help="an earlier release's programs; adds the tests of upgrades")
    add("--shard", type=shard, default="1/1", metavar="I/N", help="only part I of N of the tests")
    add("--stacks", type=int, default=20, help="layers: the number of random stacks (default: 20)")
    add("--pulls", type=int, default=5000, help="layers: the number of pulls in the soak test (default: 5000)")
    add("--rounds", type=int, default=3, help="tenants: the orders to try, each with new images (default: 3)")
    add("--histories", type=int, metavar="N", help="histories, hub_histories: generate this many (default: 10 and 20)")
    add("--seconds", type=float, metavar="N", help="histories, hub_histories: begin new ones for this long")
    add("--keep-going", action="store_true", help="histories, hub_histories: generate more after a failure")
    add("--shrink", type=float, default=240, metavar="SECONDS", help="histories: the time for shrinking a failure (default: 240)")
    add("--patience", type=float, default=90, metavar="SECONDS", help="histories: the limit for what must finish (default: 90)")
    add("--replay", action="append", default=[], metavar="HISTORY", help="histories: run only these steps; repeatable")
    add("--mirror-only", action="store_true", help="histories: the node has no snapshotter")
    add("--contention", action="store_true", help="histories: add a disk that just fits, and a tenant with slow and huge images")
    add("--cluster", action="store_true", help="histories: add peers and holders, copied metadata, slow links, frozen agents, full disks")
    add("--trouble", action="append", default=[], metavar="NAME", help="histories: with --cluster, only this trouble; repeatable")
    add("--first", type=int, default=0, metavar="N", help="hub_histories: begin with history N")
    add("--report", default="", metavar="REGEX", help="hub_histories: only differences whose kind matches, such as 'wrong bytes'")
    add("--isolated", action="store_true", help=argparse.SUPPRESS)


def pytest_configure():
    # pytest tears down its fixtures after a KeyboardInterrupt.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    os.umask(0o022)
    # Many conditions start a program.
    rig.REST = 3


def pytest_report_header():
    return f"CHUNKD_TEST_SEED={rig.SEED}, engine {os.environ.get('CHUNKD_ENGINE', 'auto')}"


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    chosen = [item for item in items if config.option.previous or "previous" not in item.fixturenames][config.option.shard]
    config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
    items[:] = chosen


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem):
    marker = pyfuncitem.get_closest_marker("isolated")
    if not marker or pyfuncitem.config.option.isolated:
        return None
    harness.run_isolated(pyfuncitem, marker.args)
    return True


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item):
    report = (yield).get_result()
    if report.when == "call" or not report.passed:
        item.stash[harness.OUTCOME] = report.outcome


def count(session, outcome):
    return sum(item.stash.get(harness.OUTCOME, None) == outcome for item in session.items)


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_sessionfinish(session):
    """Unlike pytest's own summary, this counts a test whose teardown fails only as failed."""
    yield
    if not session.config.option.collectonly:
        print(f"{count(session, 'passed')} passed, {count(session, 'failed')} failed")
    if session.exitstatus == pytest.ExitCode.OK and count(session, "skipped"):
        session.exitstatus = harness.SKIPPED


@pytest.fixture(scope="session", autouse=True)
def workspace():
    if os.geteuid() != 0:
        pytest.skip("these tests need root")
    with rig.workspace():
        yield


@pytest.fixture(scope="session")
def previous(pytestconfig):
    """A test that uses this runs only with --previous."""
    return pytestconfig.option.previous


@pytest.fixture
def name(request):
    return request.node.name.removeprefix("test_")


@pytest.fixture
def seed(name):
    """A test gets the same inputs when it runs alone."""
    return f"{rig.SEED} {name}"
