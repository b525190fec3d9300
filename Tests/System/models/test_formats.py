"""Repositories in git's SHA-256 format, and those of the Hub's storage version 2, compared with the Hub's client alone."""

import time
from pathlib import Path

import pytest
import rig
from rig.hub_cluster import TIMEOUT

from .support import (
    MIB, SERVICE, TOKEN, WEIGHTS, Testbed, downloaded_bytes, expect_at_most, expect_equal, expect_files, expect_refusal)
from .test_service import download, weights

pytestmark = pytest.mark.settings(SERVICE)


def without_chunkd(bed: Testbed, repository: str, **variables: str) -> Path:
    return download(bed, bed.node, repository, HF_ENDPOINT=bed.hub.endpoint, HF_HUB_DISABLE_XET="1", **variables)


def blob_names(snapshot: Path) -> dict[str, str]:
    """The client names each file of its cache by the ETag."""
    return {path.name: path.readlink().name for path in snapshot.iterdir()}


@pytest.mark.long
@pytest.mark.parametrize(("access", "redirect"), [("public", True), ("private", True), ("public", False)])
def test_sha256_format(bed: Testbed, access: str, redirect: bool) -> None:
    """mounts and the service have the client's files and names, also from a mirror whose answers do not tell large files from small"""
    files = bed.model(11) | {"small.bin": bed.weights(1), "empty": b""}
    commit = bed.publish(files, access, is_sha256=True)
    bed.hub.options.redirect, variables = redirect, {"HF_TOKEN": TOKEN} if access == "private" else {}
    direct = without_chunkd(bed, bed.repository, **variables)
    expect_files(direct, files)
    bed.hub.log.clear()
    served = download(bed, bed.node, bed.repository, **variables)
    expect_files(served, files)
    expect_equal((len(commit), served.name, blob_names(served)), (64, commit, blob_names(direct)))
    expect_files(bed.nodes[1].mount(bed.reference, **variables), files)
    cache = bed.nodes[2].mount(f"{bed.reference}@{commit}", "--layout", "hub-cache", **variables)
    expect_files(download(bed, bed.nodes[2], bed.repository, HF_HUB_CACHE=str(cache), HF_HUB_OFFLINE="1"), files)
    if access == "public":
        expect_at_most(downloaded_bytes(bed), len(files[WEIGHTS]) + MIB)


def test_sha256_format_is_verified(bed: Testbed) -> None:
    """a small file that matches its id in neither way is not mounted or served"""
    bed.publish(bed.model(), is_sha256=True)
    bed.hub.options.corrupt = ["config.json"]
    expect_refusal(bed.node, "hashes to git id [0-9a-f]{64}", bed.reference)
    expect_equal(bed.node.request("GET", f"/{bed.repository}/resolve/main/config.json").status, 502)


@pytest.mark.long
@pytest.mark.parametrize("is_sha256", [False, True])
def test_storage_version_2(bed: Testbed, is_sha256: bool) -> None:
    """a mount names the cause, and the service relays the files and their ranges without storing them"""
    files = bed.model(17) | {"small.bin": bed.weights(1)}
    bed.publish(files, is_sha256=is_sha256)
    bed.hub.options.storage_version = 2
    direct = without_chunkd(bed, bed.repository)
    bed.hub.log.clear()
    served = download(bed, bed.node, bed.repository)
    expect_files(served, files)
    expect_equal(blob_names(served), blob_names(direct))
    expect_equal(bed.origin_bytes(file=WEIGHTS), len(files[WEIGHTS]))
    expect_equal([entry for entry in bed.hub.log if "chunkd" not in entry["agent"]], [])
    reply = bed.node.request("GET", weights(bed), Range="bytes=5000-")
    assert reply.status == 206 and reply.read() == files[WEIGHTS][5000:]
    expect_equal(bed.node.control("stat")["images"], [])
    expect_refusal(bed.node, "no SHA-256.*storage version 2", bed.reference)
    expect_files(bed.node.mount(bed.reference, "--include", "config.json"), {"config.json": files["config.json"]})


@pytest.mark.long
def test_slow_client_of_a_relayed_file(bed: Testbed) -> None:
    """the service does not download far ahead of a client, and stops when the client leaves"""
    files = bed.model(80)
    bed.publish(files)
    bed.hub.options.storage_version = 2
    with bed.node.request("GET", weights(bed)) as reply:
        expect_equal(reply.read(1000), files[WEIGHTS][:1000])
        rig.until(TIMEOUT, "the first window is downloaded", lambda: bed.origin_bytes(file=WEIGHTS) >= 8 * MIB)
        time.sleep(2)
    time.sleep(1)
    expect_at_most(bed.origin_bytes(file=WEIGHTS), 32 * MIB)
