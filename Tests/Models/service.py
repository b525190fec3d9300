"""Unchanged clients download through their node's Hub service."""

import http.client
import json
import subprocess
from contextlib import closing
from pathlib import Path
from unittest import TestCase

import rig
from rig.hub_cluster import SERVICE_PORT, TIMEOUT, Node, network_namespace
from support import (
    MIB, MINILM, OTHER_TOKEN, SERVICE, TOKEN, WEIGHTS, Testbed, expect_at_most, expect_equal, expect_files, invert_bytes, scenario_with,
    sha256)

scenario = scenario_with(SERVICE)


def hf_download(bed: Testbed, node: Node, *arguments: object, **variables: str) -> list[str]:
    return node.client(bed.tools / "venv/bin/python3", "-m", "huggingface_hub.cli.hf", "download", "--quiet", *arguments, **variables)


def download(bed: Testbed, node: Node, *arguments: object, **variables: str) -> Path:
    return Path(rig.run(*hf_download(bed, node, *arguments, **variables), timeout=TIMEOUT).strip())


def weights(bed: Testbed, suffix: str = "") -> str:
    return f"/{bed.repository}{suffix}/resolve/main/{WEIGHTS}"


@scenario
def standard_clients(bed: Testbed) -> None:
    """versions 2 and 1 download a real model and a dataset through paged listings, and the second node's come from the first"""
    bed.hub.commit(MINILM, bed.minilm)
    source = bed.write({"README.md": b"# Rows\n", "empty": b"", "data/rows.bin": bed.weights(1)})
    bed.hub.commit(f"datasets/{bed.repository}", source)
    bed.hub.options.page_size = 3
    for node, version in zip(bed.nodes, bed.versions(), strict=False):
        rig.run("diff", "-rq", download(bed, node, MINILM, **version), bed.minilm)
        script = Path(__file__).with_name("standard_client.py")
        rig.run(*node.client(bed.tools / "venv/bin/python3", script, "dataset", bed.repository, source, **version), timeout=TIMEOUT)
    expect_equal(bed.origin_bytes(file=WEIGHTS), (bed.minilm / WEIGHTS).stat().st_size)
    expect_equal([entry for entry in bed.hub.log if "chunkd" not in entry["agent"]], [])
    expect_files(bed.nodes[2].mount(f"hf://datasets/{bed.repository}", "--include", "README.md"), {"README.md": b"# Rows\n"})


@scenario
def callers_own_token(bed: Testbed) -> None:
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


@scenario
def only_local_reads(bed: Testbed) -> None:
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


@scenario
def requests_in_a_row(bed: Testbed) -> None:
    """a client that asks again as soon as it has an answer keeps its connection"""
    files = bed.model()
    commit = bed.publish(files)
    with network_namespace("chunkd-n1"), closing(http.client.HTTPConnection("127.0.0.1", SERVICE_PORT, timeout=10)) as connection:
        for _ in range(1000):
            connection.request("GET", f"/{bed.repository}/resolve/{commit}/config.json")
            expect_equal(connection.getresponse().read(), files["config.json"])


@scenario
def cold_file(bed: Testbed) -> None:
    """a file is streamed while it arrives, bytes keep coming in an outage, and ranges wait for its verification"""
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


@scenario
def slow_first_piece(bed: Testbed) -> None:
    """a response begins although no piece has arrived"""
    files = bed.model(5)
    bed.publish(files)
    bed.hub.options.rate = 50_000
    reply = bed.node.request("GET", weights(bed))
    first = reply.read(1)
    bed.hub.options.rate = 0
    expect_equal(sha256(first + reply.read()), sha256(files[WEIGHTS]))


@scenario
def no_wrong_byte(bed: Testbed) -> None:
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
    invert_bytes(node.blobs(len(files[WEIGHTS]))[0], MIB)
    with TestCase().assertRaises(http.client.IncompleteRead):
        node.request("GET", weights(bed)).read()
    assert "chunkctl verify" in node.request("GET", weights(bed), Range="bytes=100-").headers["X-Error-Message"]
    bed.publish(bed.model(9))
    bed.hub.options.corrupt = [WEIGHTS]
    result = subprocess.run(hf_download(bed, bed.nodes[2], bed.repository, WEIGHTS), capture_output=True, timeout=TIMEOUT, check=False)
    assert result.returncode and b"corrupt data" in result.stderr, result
