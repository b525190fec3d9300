"""A long download loses nothing, and can be seen."""

import json
import os
import re
from pathlib import Path

import rig
from rig.hub_cluster import TIMEOUT

from .support import (
    MIB, OTHER_TOKEN, TOKEN, WEIGHTS, Files, Testbed, expect_at_most, expect_equal, expect_files, expect_refusal, invert_bytes, post)

KEPT = 16 * MIB


def unfinished(bed: Testbed) -> list[Path]:
    return list(bed.node.directory.glob("state/gate/unfinished/*"))


def await_outage(bed: Testbed) -> None:
    rig.until(TIMEOUT, "the download reaches the outage",
              lambda: [path.stat().st_size for path in unfinished(bed)] == [KEPT] and bed.requests(status=503))


def interrupt(bed: Testbed, script: str, access: str = "public", **variables: str) -> Files:
    """Ends the node's processes when it has the first `KEPT` bytes of a model, and starts them again."""
    files = bed.model(17)
    bed.publish(files, access)
    bed.hub.options.outage_from = KEPT
    with bed.background(bed.node.command("mount", bed.reference, bed.node.mount_point()), **variables):
        await_outage(bed)
        bed.script(f"scenarios/{script}", bed.node.number)
    bed.hub.options.outage_from = None
    bed.restart(bed.node)
    bed.hub.log.clear()
    return files


def test_resumed_downloads(bed: Testbed) -> None:
    """a file continues where it was after a kill of the agent and after a reboot"""
    for script in ("kill", "reboot"):
        files = interrupt(bed, script)
        expect_files(bed.node.mount(bed.reference), files)
        expect_equal((bed.origin_bytes(file=WEIGHTS), unfinished(bed)), (len(files[WEIGHTS]) - KEPT, []))
        bed.node.clear()


def test_damaged_unfinished_file(bed: Testbed) -> None:
    """what a power cut has left is continued up to its first hole, and wrong bytes in it never reach a mount"""
    files = interrupt(bed, "kill")
    rig.run("fallocate", "--punch-hole", "--offset", 9 * MIB, "--length", MIB, *unfinished(bed))
    expect_files(bed.node.mount(bed.reference), files)
    expect_equal(bed.origin_bytes(file=WEIGHTS), len(files[WEIGHTS]) - 8 * MIB)
    files = interrupt(bed, "kill")
    invert_bytes(unfinished(bed)[0], MIB)
    expect_files(bed.node.mount(bed.reference), files)


def test_unfinished_file_of_another_tenant(bed: Testbed) -> None:
    """the beginning of a gated file does not complete an artifact that names its digest, and gc removes it"""
    files = interrupt(bed, "kill", "gated", HF_TOKEN=TOKEN)
    layers = bed.raw_layers({WEIGHTS: files[WEIGHTS]})
    with bed.registry_file(layers[0]["digest"]).open("r+b") as stored:
        os.pwrite(stored.fileno(), bytes(KEPT), 0)
    expect_refusal(bed.node, "corrupt", bed.push_modelpack(layers))
    expect_equal([path.stat().st_size for path in unfinished(bed)], [KEPT])
    bed.node.control("gc")
    expect_equal(unfinished(bed), [])


def test_visible_download(bed: Testbed) -> None:
    """images, stat, top and doctor show a download that the CDN refuses, and it ends when the CDN recovers"""
    files, target = bed.model(21), bed.node.mount_point()
    bed.publish(files)
    bed.hub.options.outage_from = KEPT
    with bed.background(bed.node.command("mount", f"{bed.reference}:main", target)) as mount:
        await_outage(bed)
        bed.hub.options.cdn_status, bed.hub.options.outage_from = 403, None
        rig.until(TIMEOUT, "the CDN has refused a fresh URL", lambda: len(bed.requests(status=403)) > 4)
        rig.until(TIMEOUT, "it is retried", lambda: bed.node.control("images")["downloads"][0]["isRetrying"])
        download, = bed.node.control("images")["downloads"]
        expect_equal((download["reference"], download["source"]), (f"{bed.reference}:main", "origin"))
        assert KEPT <= download["doneBytes"] < download["totalBytes"] and bed.hub.cdn in download["lastError"], download
        page = rig.run("curl", "-sS", "--unix-socket", bed.node.directory / "run/control.sock", "http://localhost/v1/residency")
        expect_equal(json.loads(page)["downloads"][0]["reference"], download["reference"])
        for command in (["images"], ["stat"], ["top"]):
            text = bed.node.attempt(*command).stdout.decode()
            assert re.search(f"{bed.repository}.* 7\\d% +origin +retrying .*status [45]03", text), (command, text)
        report = bed.node.attempt("doctor").stdout.decode()
        assert re.search(f"hub files.*{bed.hub.cdn}.*403", report), report
        bed.hub.options.cdn_status = None
        expect_equal(mount.wait(TIMEOUT), 0)
    expect_files(target, files)
    expect_at_most(bed.origin_bytes(file=WEIGHTS), len(files[WEIGHTS]) + 1)
    assert "downloads" not in bed.node.control("images")


def test_volumes_without_the_hub(bed: Testbed) -> None:
    """a public model on the node or, if it is pinned, on a peer becomes a volume while the Hub is down; a gated one does not"""
    files, gated, (first, second, _) = bed.model(5), f"{bed.reference}-gated", bed.nodes
    bed.publish(files)
    bed.publish(bed.model(), "gated", "-gated")
    pinned = post(first, "volumes", {"reference": bed.reference})["result"]["pinnedReference"]
    assert "result" in post(first, "volumes", {"reference": gated, "credentials": {"token": TOKEN}})
    bed.hub.options.api_limit = bed.hub.options.resolve_limit = 0
    for node, reference in ((first, bed.reference), (second, pinned)):
        reply = post(node, "volumes", {"reference": reference})
        assert "result" in reply, reply
        expect_files(Path(reply["result"]["mountPath"]), files)
    bed.hub.options.api_limit = bed.hub.options.resolve_limit = 1_000_000
    bed.hub.options.hub_status = 503
    assert "result" in post(first, "volumes", {"reference": pinned})
    for token in (TOKEN, OTHER_TOKEN):
        assert "error" in post(first, "volumes", {"reference": gated, "credentials": {"token": token}})
    bed.is_reusable = False
