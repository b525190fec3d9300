"""The Hub's protocol: paging, redirects, rate limits and invalid listings."""

from contextlib import closing

import pytest
import rig
from rig.hub_cluster import HOST, TIMEOUT
from rig.stand_ins.hub import Hub

from .support import (
    DEBUG_LOG, MIB, MINILM, OTHER_TOKEN, TOKEN, WEIGHTS, Json, Testbed, expect_at_most, expect_equal, expect_files, expect_refusal, sha256)


def lfs_entry(path: str, size: object = 1, oid: str | None = None) -> Json:
    lfs = {"oid": oid or sha256(path.encode()), "size": size, "pointerSize": 130}
    return {"type": "file", "path": path, "size": size, "oid": "1" * 40, "lfs": lfs}


def test_stand_in(bed: Testbed) -> None:
    """the standard client works against the stand-in, and understands its errors"""
    commit = bed.hub.commit(MINILM, bed.minilm)
    bed.hub.commit(MINILM, bed.minilm, ref="refs/pr/1")
    for access in ("gated", "private"):
        bed.publish(bed.model(0), access, suffix=access)
    bed.hub.options.page_size, bed.hub.options.reject_resolve = 5, 1
    bed.client("stand_in", MINILM, commit, bed.minilm, f"{bed.repository}gated", f"{bed.repository}private", TOKEN, OTHER_TOKEN)
    expect_equal({entry["status"] for entry in bed.hub.log}, {200, 206, 302, 307, 401, 403, 404, 429})
    assert any("cursor=" in entry["path"] for entry in bed.hub.log)


@pytest.mark.settings(DEBUG_LOG)
def test_paging(bed: Testbed) -> None:
    """a private repository that was renamed is listed in pages"""
    files = bed.model() | {f"part/{number}.bin": bed.weights(0) for number in range(6)}
    bed.publish(files, "private", suffix="-new")
    bed.hub.options.page_size, bed.hub.options.renamed = 3, {bed.repository: f"{bed.repository}-new"}
    expect_files(bed.node.mount(bed.reference, HF_TOKEN=TOKEN), files)


def test_other_endpoint(bed: Testbed) -> None:
    """HF_ENDPOINT selects a mirror, which serves files without redirects"""
    files = bed.model(5)
    with closing(Hub(HOST)) as mirror:
        mirror.options.redirect = False
        mirror.commit(bed.repository, bed.write(files))
        expect_files(bed.node.mount(bed.reference, HF_ENDPOINT=mirror.endpoint + "/"), files)
    expect_equal(bed.hub.log, [])


def test_rate_limits(bed: Testbed) -> None:
    """after a 429, the next request waits as long as RateLimit says"""
    files = {WEIGHTS: bed.weights(2)}
    bed.publish(files)
    bed.hub.options.reject_api = bed.hub.options.reject_resolve = 1
    expect_files(bed.node.mount(bed.reference), files)
    for kind in ("api", "resolve"):
        rejected, retried, *_ = bed.requests(kind=kind)
        expect_equal(rejected["status"], 429)
        assert retried["time"] - rejected["time"] >= 1, (rejected, retried)


@pytest.mark.settings(DEBUG_LOG)
def test_expired_redirect(bed: Testbed) -> None:
    """a file costs one resolve call, and another when the CDN rejects its URL"""
    files = {WEIGHTS: bed.weights(17)}
    bed.publish(files)
    expect_files(bed.node.mount(bed.reference), files)
    expect_equal(len(bed.requests(kind="resolve")), 1)
    bed.node.clear()
    bed.hub.options.key = "second"
    expect_files(bed.node.mount(bed.reference), files)
    assert bed.requests(kind="cdn", status=403)
    expect_at_most(len(bed.requests(kind="resolve")), 2)


def test_progress(bed: Testbed) -> None:
    """a slow mount reports progress, and shows nothing until its files are verified"""
    files, target = bed.model(9), bed.node.mount_point()
    bed.publish(files)
    bed.hub.options.stall_after = 5 * MIB
    output = bed.scratch / "terminal"
    command = " ".join(bed.node.command("mount", bed.reference, target))
    with bed.background(["script", "--quiet", "--flush", "--return", "--command", command, str(output)], TERM="xterm") as process:
        bed.await_stall()
        rig.until(TIMEOUT, "progress is shown", lambda: b"MiB" in output.read_bytes())
        expect_files(target, {})
        bed.resume()
        expect_equal(process.wait(TIMEOUT), 0)
    expect_files(target, files)


@pytest.mark.settings(DEBUG_LOG)
def test_hostile_listings(bed: Testbed) -> None:
    """escaping paths, duplicates, absurd sizes and bad links are refused before any weights are downloaded"""
    files = bed.model(0)
    paths = ["../outside", "/absolute", "a/../../b", "a//b", "", "nul\0", "../\x1b[2J", "n" * 256]
    for pattern, entries in [
        *(("path|name", [lfs_entry(path)]) for path in paths),
        ("twice|duplicate|more than once", [lfs_entry(WEIGHTS)]),
        ("directory", [lfs_entry("config.json/inner")]),
        *(("size|large|bytes", [lfs_entry("a.bin", size)]) for size in (-1, 1 << 62, 1 << 70, "1")),
        ("sha-?256|digest", [lfs_entry("a.bin", oid="../x")]),
        ("files", [lfs_entry(f"{number}.bin") for number in range(2100)]),
    ]:
        bed.publish(files, entries=entries)
        expect_refusal(bed.node, pattern, bed.reference)
    commit = bed.publish(files, "private")
    bed.hub.options.page_size = 1
    for link in (f"{bed.hub.cdn}/next", f"{bed.hub.endpoint}/api/models/{bed.repository}/tree/{commit}?recursive=true"):
        bed.hub.options.next_page = link
        expect_refusal(bed.node, "page|twice|link", bed.reference, HF_TOKEN=TOKEN)
    expect_equal(bed.requests(kind="cdn"), [])
    expect_equal(bed.node.images(), [])


def test_too_large(bed: Testbed) -> None:
    """a model that exceeds the disk can be listed, and its mount fails before any download"""
    bed.publish({"config.json": b"{}"}, entries=[lfs_entry(f"{number}.safetensors", 40 << 30) for number in range(200)])
    expect_equal(len(bed.node.control("image", "ls", bed.reference)["entries"]), 201)
    expect_refusal(bed.node, "space|free", bed.reference)
    expect_equal([entry for entry in bed.hub.log if "safetensors" in entry["path"]], [])
