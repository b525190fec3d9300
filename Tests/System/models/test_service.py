"""Unchanged clients download through their node's Hub service."""

import http.client
import json
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
import rig
from rig.hub_cluster import SERVICE_PORT, TIMEOUT, Node, network_namespace

from .support import (
    MIB, MINILM, OTHER_TOKEN, SERVICE, TOKEN, WEIGHTS, Testbed, downloaded_bytes, expect_at_most, expect_equal, expect_files, invert_bytes,
    is_intact, sha256)

pytestmark = pytest.mark.settings(SERVICE)


def hf_download(bed: Testbed, node: Node, *arguments: object, **variables: str) -> list[str]:
    return node.client(bed.tools / "venv/bin/python3", "-m", "huggingface_hub.cli.hf", "download", "--quiet", *arguments, **variables)


def download(bed: Testbed, node: Node, *arguments: object, **variables: str) -> Path:
    return Path(rig.run(*hf_download(bed, node, *arguments, **variables), timeout=TIMEOUT).strip())


def weights(bed: Testbed, suffix: str = "") -> str:
    return f"/{bed.repository}{suffix}/resolve/main/{WEIGHTS}"


def bearer(token: str) -> dict[str, str]:
    return {"Authorization": f"Bearer {token}"}


def test_standard_clients(bed: Testbed) -> None:
    """versions 2 and 1 download a real model and a dataset through paged listings, and the second node's come from the first"""
    bed.hub.commit(MINILM, bed.minilm)
    source = bed.write({"README.md": b"# Rows\n", "empty": b"", "data/rows.bin": bed.weights(1)})
    bed.hub.commit(f"datasets/{bed.repository}", source)
    bed.hub.options.page_size = 3
    for node, version in zip(bed.nodes, bed.versions(), strict=False):
        rig.run("diff", "-rq", download(bed, node, MINILM, **version), bed.minilm)
        script = Path(__file__).with_name("standard_client.py")
        rig.run(*node.client(bed.tools / "venv/bin/python3", script, "dataset", bed.repository, source, **version), timeout=TIMEOUT)
    expect_equal(downloaded_bytes(bed), (bed.minilm / WEIGHTS).stat().st_size)
    expect_equal([entry for entry in bed.hub.log if "chunkd" not in entry["agent"]], [])
    expect_files(bed.nodes[2].mount(f"hf://datasets/{bed.repository}", "--include", "README.md"), {"README.md": b"# Rows\n"})


def test_saving(bed: Testbed) -> None:
    """each download of a client counts once, also from the node's cache, and a model has the size of its files"""
    files, before = bed.model(5), bed.node.control("stat")["saving"]
    bed.publish(files)
    for _ in range(2):
        download(bed, bed.node, bed.repository)
    after, size = bed.node.control("stat")["saving"], sum(map(len, files.values()))
    expect_equal({name: round((after[name] - before[name]) / size, 1) for name in after}, {"sentBytes": 1, "plainBytes": 2})
    bed.nodes[1].mount(bed.reference)
    expect_equal([image["registryBytes"] for image in bed.nodes[1].control("images")["images"]
                  if any(bed.repository in name for name in image["references"])], [size])


def test_callers_own_token(bed: Testbed) -> None:
    """a gated file on the node goes only to callers whose token the Hub accepts now, and the token is not stored"""
    files = bed.model(5)
    bed.publish(files, "gated")
    # The node keeps the token of this request.
    bed.node.mount(bed.reference, HF_TOKEN=TOKEN)
    expect_files(download(bed, bed.nodes[1], bed.repository, HF_TOKEN=TOKEN), files)
    expect_at_most(bed.origin_bytes(file=WEIGHTS), len(files[WEIGHTS]) + MIB)
    assert not any(TOKEN.encode() in path.read_bytes() for path in bed.nodes[1].directory.glob("state/agent/*.json"))
    bed.hub.restrict(bed.repository, "gated", [])
    commit = bed.hub.repositories[bed.repository].refs["main"].id
    for node in bed.nodes[:2]:
        for name in (WEIGHTS, "config.json"):
            for token, status in ((None, 401), (OTHER_TOKEN, 403), (TOKEN, 403)):
                headers = {"Authorization": f"Bearer {token}"} if token else {}
                reply = node.request("GET", f"/{bed.repository}/resolve/{commit}/{name}", **headers)
                expect_equal((reply.status, reply.headers["X-Error-Code"]), (status, "GatedRepo"))


def test_only_local_reads(bed: Testbed) -> None:
    """other machines, writes, Xet and the mirror's routes are refused without a request to the Hub"""
    bed.publish(bed.model())
    api = f"/api/models/{bed.repository}"
    for method, target, status in (("POST", f"{api}/commit/main", 405), ("DELETE", api, 405), ("GET", f"{api}/xet-read-token/main", 404),
                                   ("GET", "/v2/", 404)):
        expect_equal(bed.node.request(method, target).status, status)
    stranger = http.client.HTTPConnection(bed.node.address, SERVICE_PORT, timeout=10)
    stranger.request("GET", weights(bed))
    assert "only its own node's pods" in json.load(stranger.getresponse())["error"]
    expect_equal(bed.hub.log, [])
    bed.hub.options.resolve_limit = 0
    reply = bed.node.request("HEAD", weights(bed))
    assert reply.status == 429 and int(reply.headers["Retry-After"]) > 0, reply.headers


def test_requests_in_a_row(bed: Testbed) -> None:
    """a client that asks again as soon as it has an answer keeps its connection"""
    files = bed.model()
    commit = bed.publish(files)
    with network_namespace("chunkd-n1"), closing(http.client.HTTPConnection("127.0.0.1", SERVICE_PORT, timeout=10)) as connection:
        for _ in range(1000):
            connection.request("GET", f"/{bed.repository}/resolve/{commit}/config.json")
            expect_equal(connection.getresponse().read(), files["config.json"])


def test_cold_file(bed: Testbed) -> None:
    """a file is streamed while it arrives, bytes keep coming in an outage, and a range works as soon as that ends"""
    files = bed.model(13)
    bed.publish(files)
    bed.hub.options.outage_from = 8 * MIB
    reply = bed.node.request("GET", weights(bed))
    # The last of these come only as signs of life.
    received = reply.read(8 * MIB - 1023)
    assert bed.node.control("images")["downloads"][0]["reference"].endswith(f"?include={WEIGHTS}")
    bed.hub.options.outage_from = None
    expect_equal(bed.node.request("GET", weights(bed), Range="bytes=7-16").read(), files[WEIGHTS][7:17])
    expect_equal(sha256(received + reply.read()), sha256(files[WEIGHTS]))


def test_slow_first_piece(bed: Testbed) -> None:
    """a response begins although no piece has arrived"""
    files = bed.model(5)
    bed.publish(files)
    bed.hub.options.rate = 50_000
    reply = bed.node.request("GET", weights(bed))
    first = reply.read(1)
    bed.hub.options.rate = 0
    expect_equal(sha256(first + reply.read()), sha256(files[WEIGHTS]))


def test_slow_small_file(bed: Testbed) -> None:
    """a response begins although a file that git stores has not arrived"""
    bed.publish({"tokenizer.json": (content := bed.weights(5))})
    bed.hub.options.rate = 50_000
    reply = bed.node.request("GET", f"/{bed.repository}/resolve/main/tokenizer.json")
    first = reply.read(1)
    bed.hub.options.rate = 0
    expect_equal(sha256(first + reply.read()), sha256(content))


def test_ranges_and_conditions(bed: Testbed) -> None:
    """cold and stored files, large and small, answer as RFC 9110 says"""
    files = bed.model(5) | {"empty": b""}
    bed.publish(files)
    for name in (WEIGHTS, WEIGHTS, "config.json"):
        target, content, size = f"/{bed.repository}/resolve/main/{name}", files[name], len(files[name])
        redirect = bed.node.request("HEAD", target).headers
        link = redirect["Location"]
        head = bed.node.request("HEAD", link, Range="bytes=1-2")
        assert redirect["X-Linked-ETag"] == head.headers["ETag"], redirect
        assert redirect["X-Linked-Size"] == (head.headers["Content-Length"] if target.endswith(WEIGHTS) else None), redirect
        expect_equal((head.status, head.headers["Content-Length"], head.headers["Accept-Ranges"]), (200, str(size), "bytes"))
        etag = head.headers["ETag"]
        for headers, status, first, end in [
            ({"Range": "bytes=3-8"}, 206, 3, 9), ({"Range": "bytes=-4"}, 206, size - 4, size), ({"Range": f"bytes={size}-"}, 416, 0, 0),
            ({"Range": "bytes=5-"}, 206, 5, size), ({"Range": f"bytes={size - 1}-", "If-Range": etag}, 206, size - 1, size),
            ({"Range": "bytes=5-", "If-Range": '"old"'}, 200, 0, size), ({"Range": "bytes=0-1,4-5"}, 200, 0, size),
            ({"If-None-Match": etag}, 304, 0, 0), ({"If-Match": '"old"'}, 412, 0, 0),
        ]:
            reply = bed.node.request("GET", target, **headers)
            described = {206: f"bytes {first}-{end - 1}/{size}", 416: f"bytes */{size}"}.get(status)
            expect_equal((reply.status, reply.headers["Content-Range"]), (status, described))
            expect_equal(sha256(reply.read()), sha256(content[first:end]))
    expect_equal([bed.node.request("GET", f"/{bed.repository}/resolve/main/empty", Range=wanted).status
                  for wanted in ("bytes=0-", "bytes=-1")], [416, 200])


def test_cold_header(bed: Testbed) -> None:
    """a header and a footer come while no piece can, and cause no download"""
    files = bed.model(13)
    bed.publish(files, "gated")
    bed.hub.options.hold_from = 0
    expect_equal(bed.node.request("GET", weights(bed), Range="bytes=0-99999", **bearer(TOKEN)).read(), files[WEIGHTS][:100_000])
    expect_equal(bed.node.request("GET", weights(bed), Range="bytes=-8", **bearer(TOKEN)).read(), files[WEIGHTS][-8:])
    assert not bed.hub.is_holding.is_set() and not bed.node.control("images").get("downloads")


def test_one_call_per_download(bed: Testbed) -> None:
    """a link costs one call to the Hub, with the caller's token, and serves no other caller"""
    bed.hub.options.limits_anonymous = True
    for access in ("public", "gated"):
        bed.publish(files := bed.model(9), access)
        for _ in ("cold", "stored"):
            bed.hub.log.clear()
            link = bed.node.request("HEAD", weights(bed), **bearer(TOKEN)).headers["Location"]
            parts = [bed.node.request("GET", link, Range=f"bytes={start}-{start + MIB - 1}", **bearer(TOKEN)).read()
                     for start in range(0, len(files[WEIGHTS]), MIB)]
            expect_equal(sha256(b"".join(parts)), sha256(files[WEIGHTS]))
            expect_equal([entry["authorization"] for entry in bed.hub.log if entry["kind"] != "cdn"], [f"Bearer {TOKEN}"])
    bed.hub.options.limits_anonymous = False
    expect_equal([bed.node.request("GET", link, **headers).status for headers in ({}, bearer(OTHER_TOKEN))], [401, 403])
    bed.hub.restrict(bed.repository, "gated", [])
    expect_equal(bed.node.request("GET", re.sub("[0-9a-f]{32}", "0" * 32, link, count=1), **bearer(TOKEN)).status, 403)


def test_damaged_copy(bed: Testbed) -> None:
    """ranges of a damaged copy are right, and repair it; a peer that serves its damage costs a client nothing"""
    files, (first, second, _) = bed.model(13), bed.nodes
    content = files[WEIGHTS]
    bed.publish(files, "gated")
    expect_equal(sha256(first.request("GET", weights(bed), **bearer(TOKEN)).read()), sha256(content))
    copy, = first.blobs(len(content))
    invert_bytes(copy, 5 * MIB)
    expect_equal(first.request("GET", weights(bed), Range=f"bytes={5 * MIB}-{5 * MIB}", **bearer(TOKEN)).read(), content[5 * MIB:][:1])
    rig.until(TIMEOUT, "the copy is repaired", lambda: is_intact(copy, content))
    invert_bytes(copy, MIB)
    expect_equal(sha256(second.request("GET", weights(bed), **bearer(TOKEN)).read()), sha256(content))


def test_damaged_copy_without_cdn(bed: Testbed) -> None:
    """a private file is repaired although the origin wants the client's token for every range"""
    files = bed.model(13)
    content = files[WEIGHTS]
    bed.publish(files, "gated")
    bed.hub.options.redirect = False
    expect_equal(sha256(bed.node.request("GET", weights(bed), **bearer(TOKEN)).read()), sha256(content))
    copy, = bed.node.blobs(len(content))
    invert_bytes(copy, 5 * MIB)
    expect_equal(sha256(bed.node.request("GET", weights(bed), **bearer(TOKEN)).read()), sha256(content))
    rig.until(TIMEOUT, "the copy is repaired", lambda: is_intact(copy, content))


def test_wrong_bytes_are_not_resumed(bed: Testbed) -> None:
    """a client that may have kept the origin's wrong byte cannot resume after it, whether or not it was there for the end"""
    files = bed.model(25)
    bed.publish(files)
    bed.hub.options.corrupt, bed.hub.options.hold_from = [WEIGHTS], 24 * MIB
    stays, leaves = (bed.node.request("GET", weights(bed), **{"User-Agent": name}) for name in ("stays", "leaves"))
    assert stays.read(20 * MIB) == leaves.read(20 * MIB) != files[WEIGHTS][:20 * MIB]
    leaves.close()
    bed.hub.options.corrupt, bed.hub.options.hold_from = [], None
    with pytest.raises(http.client.IncompleteRead):
        stays.read()
    for name, start, status in (("stays", 20, 409), ("leaves", 20, 409), ("leaves", 10, 206), ("other", 20, 206)):
        expect_equal(bed.node.request("GET", weights(bed), Range=f"bytes={start * MIB}-", **{"User-Agent": name}).status, status)
    expect_equal(sha256(bed.node.request("GET", weights(bed), **{"User-Agent": "stays"}).read()), sha256(files[WEIGHTS]))


def test_no_wrong_byte(bed: Testbed) -> None:
    """a client that was sent corrupt bytes starts over, and fails if no source has the right ones"""
    for node, version in zip(bed.nodes, bed.versions(), strict=False):
        bed.publish(files := bed.model(25))
        bed.hub.options.corrupt, bed.hub.options.outage_from = [WEIGHTS], 24 * MIB
        home = bed.scratch / f"home-{node.number}"
        with bed.background(hf_download(bed, node, bed.repository, WEIGHTS, HF_HOME=str(home), **version)) as client:
            rig.until(TIMEOUT, "the client has the wrong byte", lambda home=home: any(
                path.stat().st_size >= 20 * MIB for path in home.rglob("*.incomplete")))
            bed.hub.options.corrupt, bed.hub.options.outage_from = [], None
            expect_equal(client.wait(TIMEOUT), 0)
        expect_equal([sha256(path.read_bytes()) for path in home.rglob(WEIGHTS)], [sha256(files[WEIGHTS])])
    bed.publish(bed.model(9))
    bed.hub.options.corrupt = [WEIGHTS]
    result = subprocess.run(hf_download(bed, bed.nodes[2], bed.repository, WEIGHTS), capture_output=True, timeout=TIMEOUT, check=False)
    assert result.returncode and b"corrupt data" in result.stderr, result
