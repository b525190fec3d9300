"""Wrong bytes, outages and crashes."""

import re

import pytest
import rig
from rig.hub_cluster import TIMEOUT

from .support import (
    DEBUG_LOG, MIB, TOKEN, WEIGHTS, Testbed, expect_equal, expect_error, expect_files, expect_refusal, invert_bytes, read_tree)


@pytest.mark.settings(DEBUG_LOG)
def test_corrupt_origin(bed: Testbed) -> None:
    """one wrong byte from the origin fails mount, cat and extract; a later attempt succeeds"""
    files = bed.model(5)
    bed.publish(files)
    for path in ("config.json", WEIGHTS):
        bed.hub.options.corrupt = [path]
        expect_refusal(bed.node, path, bed.reference)
        expect_equal(expect_error(bed.node, path, "image", "cat", bed.reference, path), b"")
        expect_error(bed.node, path, "image", "extract", bed.reference, bed.scratch / path)
        assert read_tree(bed.scratch / path).items() <= files.items()
    bed.hub.options.corrupt = []
    expect_files(bed.node.mount(bed.reference), files)


@pytest.mark.settings(DEBUG_LOG)
def test_outage_in_download(bed: Testbed) -> None:
    """mount and prefetch name the error once while a download is retried, and finish after the outage"""
    files, target, log = bed.model(9), bed.node.mount_point(), bed.directory / "background.log"
    bed.publish(files)
    bed.hub.options.outage_from = 8 * MIB
    log.write_text("")

    def warnings() -> int:
        return len(re.findall("retrying the download: .*503", log.read_text()))
    with bed.background(bed.node.command("mount", bed.reference, target)) as mount, \
            bed.background(bed.node.command("prefetch", bed.reference)) as prefetch:
        rig.until(TIMEOUT, "both commands show the error", lambda: warnings() >= 2)
        bed.hub.options.outage_from = None
        expect_equal((mount.wait(TIMEOUT), prefetch.wait(TIMEOUT), warnings()), (0, 0, 2))
    expect_files(target, files)
    assert "retrying a download" in (bed.node.directory / "agent.log").read_text()


@pytest.mark.long
@pytest.mark.parametrize("kind", ["small", "large"])
def test_failures_among_many_files(bed: Testbed, kind: str) -> None:
    """more failures than the retries allow discard neither the small files nor the proofs of access that a mount has so far"""
    files = ({f"{number}.json": bed.generator.randbytes(100) for number in range(150)} if kind == "small"
             else {f"{number}.bin": bed.generator.randbytes(20_000) for number in range(40)})
    bed.publish(files, "gated")
    bed.hub.log.clear()
    bed.hub.options.failing = range(50, 150, 2)
    expect_files(bed.node.mount(bed.reference, HF_TOKEN=TOKEN), files)
    assert len(bed.requests(status=503)) > 40


def test_outage_before_download(bed: Testbed) -> None:
    """mount suggests --wait, which names the error and includes the wait in the reported time"""
    files, target, log = bed.model(5), bed.node.mount_point(), bed.directory / "background.log"
    bed.publish(files)
    bed.hub.options.outage_from = 0

    def retried_seconds() -> float:
        times = [entry["time"] for entry in bed.requests(status=503)]
        return max(times) - min(times) if times else 0
    expect_refusal(bed.node, "add --wait", bed.reference)
    log.write_text("")
    bed.hub.log.clear()
    with bed.background(bed.node.command("mount", "--wait", "90s", bed.reference, target)) as mount:
        rig.until(TIMEOUT, "the command shows the error", lambda: re.search("retrying for up to 90s: .*503", log.read_text()))
        rig.until(TIMEOUT, "the command has retried for two seconds", lambda: retried_seconds() >= 2)
        bed.hub.options.outage_from = None
        expect_equal(mount.wait(TIMEOUT), 0)
    seconds = re.search(r"cached, ([\d.]+) s", log.read_text())
    assert seconds and float(seconds[1]) >= 2, log.read_text()
    expect_files(target, files)


def test_interrupted_mount(bed: Testbed) -> None:
    """an interrupted mount is not logged as an error, and the next one succeeds"""
    files, log = bed.model(9), bed.node.directory / "agent.log"
    bed.publish(files)
    bed.hub.options.stall_after = MIB
    offset = log.stat().st_size
    with bed.background(bed.node.command("mount", bed.reference, bed.node.mount_point())):
        bed.await_stall()
    rig.until(TIMEOUT, "chunkd notices", lambda: re.search(b"mount (canceled|failed)", log.read_bytes()[offset:]))
    bed.resume()
    assert b"mount failed" not in log.read_bytes()[offset:]
    expect_files(bed.node.mount(bed.reference), files)


def test_restarts(bed: Testbed) -> None:
    """a mount is readable without its agent, and the restarted agent serves peers again"""
    files = bed.model(9)
    bed.publish(files)
    target = bed.node.mount(bed.reference)
    bed.script("scenarios/kill", bed.node.number)
    expect_files(target, files)
    bed.restart(bed.node)
    bed.hub.log.clear()
    expect_files(bed.nodes[1].mount(bed.reference), files)
    expect_equal(bed.origin_bytes(file=WEIGHTS), 0)


def test_killed_download(bed: Testbed) -> None:
    """a node that crashes in a shared download does not stop its peer, and mounts the model afterwards"""
    files, (first, second, _) = bed.model(33), bed.nodes
    bed.publish(files)
    bed.hub.options.stall_after = 12 * MIB
    lost, target = first.mount_point(), second.mount_point()
    with bed.background(first.command("mount", bed.reference, lost)) as victim, \
            bed.background(second.command("mount", bed.reference, target)) as survivor:
        bed.await_stall()
        rig.until(TIMEOUT, "both nodes have begun", lambda: all(bed.requests(client=node.address) for node in (first, second)))
        bed.script("scenarios/reboot", first.number)
        bed.resume()
        expect_equal((victim.wait(TIMEOUT), survivor.wait(TIMEOUT)), (1, 0))
    expect_files(target, files)
    expect_files(lost, {})
    bed.restart(first)
    expect_files(first.mount(bed.reference), files)


def test_corrupt_peer(bed: Testbed) -> None:
    """a peer's damaged copy never reaches a reader, and the peer repairs it"""
    bed.is_reusable = False
    files, second = bed.model(9), bed.nodes[1]
    bed.publish(files)
    mounted = bed.node.mount(bed.reference)
    invert_bytes(bed.node.blobs(len(files[WEIGHTS]))[0], 5 * MIB)
    expect_files(second.mount(bed.reference), files)
    rig.until(TIMEOUT, "the damage is logged", lambda: "a peer sent a corrupt segment" in (second.directory / "agent.log").read_text())
    log = bed.node.directory / "agent.log"
    rig.until(TIMEOUT, "the peer has found the damage", lambda: "a peer's report is confirmed" in log.read_text())
    expect_files(mounted, files)
