"""Tokens, and who gets a gated or private model."""

import gzip
import json
import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from rig.hub_cluster import HOST, REGISTRY, TIMEOUT
from rig.stand_ins.hub import Hub

from .support import (
    DEBUG_LOG, OTHER_TOKEN, SAMPLES, SECRET, TOKEN, WEIGHTS, Json, Testbed, expect_at_most, expect_equal, expect_files, expect_refusal,
    post, sha256, tar)


@pytest.mark.settings(DEBUG_LOG)
def test_tokens(bed: Testbed) -> None:
    """the token comes from where the standard client looks, and appears in no output or world-readable file"""
    home = bed.write({".cache/huggingface/token": f"{TOKEN}\n".encode()})
    for number, variables in enumerate([
        {"HF_TOKEN": TOKEN}, {"HOME": str(home)}, {"HF_HOME": f"{home}/.cache/huggingface"},
        {"HF_TOKEN_PATH": f"{home}/.cache/huggingface/token"},
    ]):
        files, reference = bed.model(0), f"{bed.reference}-{number}"
        bed.publish(files, "private", suffix=f"-{number}")
        expect_refusal(bed.node, "token", reference, **variables | {"HF_TOKEN": OTHER_TOKEN})
        expect_files(bed.node.mount(reference, **variables), files)
    expect_equal(bed.node.attempt("image", "cat", reference, WEIGHTS, HOME=str(home)).stdout, files[WEIGHTS])
    assert SECRET not in json.dumps([bed.node.images(), bed.node.control("stat"), bed.node.metrics()])
    for path in bed.node.directory.glob("state/agent/**/*"):
        assert not (path.is_file() and path.stat().st_mode & 0o044 and SECRET.encode() in path.read_bytes()), path


@pytest.mark.settings(DEBUG_LOG)
def test_gated_peers(bed: Testbed) -> None:
    """a node with its own access gets a gated model from a peer, and a node without gets nothing"""
    first, second, third = bed.nodes
    files = bed.model(9)
    bed.publish(files, "gated")
    bed.hub.restrict(bed.repository, "gated", [TOKEN, f"{SECRET}Second"])
    reply = first.control("mount", bed.reference, first.mount_point(), HF_TOKEN=TOKEN)
    expect_files(second.mount(reply["pinnedReference"], HF_TOKEN=f"{SECRET}Second"), files)
    expect_at_most(bed.origin_bytes(client=second.address), SAMPLES)
    for reference in (bed.reference, reply["pinnedReference"], f"{bed.reference}?exclude=*.json"):
        expect_refusal(third, "gated", reference)
        expect_refusal(third, "gated", reference, HF_TOKEN=OTHER_TOKEN)
    expect_equal(third.blobs(len(files[WEIGHTS])), [])
    expect_equal({entry["client"] for entry in bed.requests(authorization=f"Bearer {TOKEN}")}, {first.address})
    bed.hub.options.mask_sha256 = True
    bed.publish(files, "gated", suffix="-masked")
    expect_refusal(third, "gated", f"{bed.reference}-masked")
    expect_files(third.mount(f"{bed.reference}-masked", HF_TOKEN=TOKEN), files)


def test_contradicted_pin(bed: Testbed) -> None:
    """a cached digest is refused under another layout, selection, commit or repository"""
    files = bed.model(1)
    bed.publish(files)
    reply = bed.node.control("mount", bed.reference, bed.node.mount_point())
    pinned, digest = reply["pinnedReference"], reply["manifestDigest"]
    commit = bed.publish(files | {"new.txt": b"new"})
    bed.publish(files, suffix="-other")
    for reference in (f"{pinned}?layout=hub-cache", f"{pinned}?include=*.safetensors", f"{bed.reference}@{commit}@{digest}",
                      f"{bed.reference}-other@main@{digest}"):
        expect_refusal(bed.node, f"expected {digest}", reference)
    expect_files(bed.node.mount(pinned), files)
    narrow = bed.node.control("prefetch", "--include", "*.json", bed.reference)
    expect_refusal(bed.node, f"expected {narrow['manifestDigest']}", narrow["pinnedReference"].split("?")[0])


def test_moved_branch(bed: Testbed) -> None:
    """a version keeps its pinned reference when its branch moves, and is found by its commit"""
    files = bed.model(1)
    commit = bed.publish(files)
    old = bed.node.control("prefetch", bed.reference)
    bed.node.control("pin", bed.reference)
    bed.publish(files | {"README.md": b"new"})
    new = bed.node.control("prefetch", bed.reference)
    expect_equal({image["manifestDigest"]: image["references"] for image in bed.node.images()}, {
        old["manifestDigest"]: [old["pinnedReference"]], new["manifestDigest"]: [f"{bed.reference}@main", new["pinnedReference"]]})
    expect_equal(bed.node.control("verify", f"{bed.reference}@{commit}")["badChunks"], 0)
    expect_equal(bed.node.attempt("image", "cat", old["manifestDigest"], "README.md").stdout, files["README.md"])
    assert f"still pinned: chunkctl unpin {old['manifestDigest'][7:19]}" in bed.node.attempt("unpin", bed.reference).stderr.decode()
    bed.node.control("unpin", old["manifestDigest"])


def test_claimed_digest(bed: Testbed) -> None:
    """an artifact that merely names a gated file's digest gets it neither from the node nor from a peer"""
    files = {WEIGHTS: bed.weights(5)}
    bed.publish(files, "gated")
    gated = bed.node.mount(bed.reference, HF_TOKEN=TOKEN)
    artifact = bed.push_modelpack(bed.raw_layers(files))
    stored = bed.registry_file(sha256(files[WEIGHTS]))
    stored.write_bytes(bytes(len(files[WEIGHTS])))
    for node in bed.nodes[:2]:
        expect_refusal(node, "digest|match|sha256", artifact)
    record = b"chunkd file 1\0" + bytes.fromhex(sha256(files[WEIGHTS])) + len(files[WEIGHTS]).to_bytes(8, "little")
    archive = bed.push_blob(gzip.compress(tar({WEIGHTS: b"x"})), "application/vnd.cncf.model.weight.v1.tar+gzip", WEIGHTS)
    expect_refusal(bed.node, "kind that its manifest declares", bed.push_modelpack([archive], [f"sha256:{sha256(record)}"]))
    expect_files(gated, files)
    stored.write_bytes(files[WEIGHTS])
    expect_files(bed.node.mount(artifact), files)
    expect_equal(len(bed.node.blobs(len(files[WEIGHTS]))), 1)


@pytest.mark.settings(DEBUG_LOG)
def test_volumes(bed: Testbed) -> None:
    """a volume needs its own valid token every time, although the node has both the model and a token"""
    def request(reference: str, token: str | None) -> Json:
        return post(node, "volumes", {"reference": reference} | ({"credentials": {"token": token}} if token else {}))

    node, files, node_token = bed.nodes[2], bed.model(), f"{SECRET}Node"
    bed.publish(files)
    bed.hub.restrict(bed.repository, "gated", [TOKEN, node_token])
    token_file = node.directory / "hub-token"
    token_file.write_text(node_token)
    node.configure(f"hub.tokenFile: {token_file}")
    bed.restart(node)
    expect_files(node.mount(bed.reference), files)
    granted = request(bed.reference, TOKEN)
    assert "result" in granted, granted
    expect_files(Path(granted["result"]["mountPath"]), files)
    bed.hub.restrict(bed.repository, "gated", [node_token])
    for reference in (bed.reference, granted["result"]["pinnedReference"], f"{bed.reference}?exclude=*.json"):
        for token in (None, OTHER_TOKEN, TOKEN):
            reply = request(reference, token)
            assert reply.get("error", {}).get("code") == "unauthorized", (reference, token, reply)
    digest = granted["result"]["manifestDigest"]
    bed.publish(bed.model(0), suffix="-public")
    for reference in (digest, f"{bed.reference}-public@{digest}"):
        assert "error" in request(reference, None), reference
    # The node's token is for the node's Hub only.
    with closing(Hub(HOST)) as other:
        expect_refusal(node, "token", f"{bed.reference}-other", HF_ENDPOINT=other.endpoint)
        expect_equal({entry["authorization"] for entry in other.log}, {None})


def test_claimed_layer(bed: Testbed) -> None:
    """a volume gets a tar layer or a native blob from the node or a peer only if its own repository serves the data"""
    def archive(suffix: str, encode: Callable[[bytes], bytes]) -> str:
        layer = bed.push_blob(encode(tar(files)), f"application/vnd.cncf.model.weight.v1.{suffix}", WEIGHTS)
        return bed.push_modelpack([layer], [f"sha256:{sha256(tar(files))}"])

    def native(compression: str) -> str:
        name = f"{REGISTRY}/{bed.repository}:{compression}"
        bed.node.control("image", "build", bed.write(files), name, "--plain-http", "--compression", compression)
        return name

    for push, *arguments in [(archive, "tar", bytes), (archive, "tar+gzip", gzip.compress),
                             (archive, "tar+zstd", lambda data: subprocess.check_output(["zstd"], input=data, timeout=TIMEOUT)),
                             (native, "raw"), (native, "zstd")]:
        files = {WEIGHTS: bed.weights(6)}
        reference = push(*arguments)
        manifest = json.loads(bed.registry_file(bed.node.control("prefetch", reference)["manifestDigest"]).read_bytes())
        stored = bed.registry_file(max(manifest["layers"], key=lambda layer: layer["size"])["digest"])
        content = stored.read_bytes()
        # Headers and seek tables are easy to guess.
        stored.write_bytes(content[:4096] + bytes(len(content) - 8192) + content[-4096:])
        for node in bed.nodes[:2]:
            reply = post(node, "volumes", {"reference": reference})
            assert "does not match" in reply.get("error", {}).get("message", ""), (arguments, reply)
        stored.write_bytes(content)
        for node in bed.nodes[:2]:
            granted = post(node, "volumes", {"reference": reference})["result"]
            expect_files(Path(granted["mountPath"]), files)
            post(node, "umounts", {"manifestDigest": granted["manifestDigest"]})


def test_container_pulls(bed: Testbed) -> None:
    """an artifact that containerd pulls is left to containerd, even if the node has it"""
    artifact = bed.push_modelpack(bed.raw_layers(bed.model(0)))
    digest = bed.node.control("prefetch", artifact)["manifestDigest"]
    for node in bed.nodes[:2]:
        reply = post(node, "container-pulls", {"reference": artifact, "manifestDigest": digest})
        expect_equal(reply["result"]["outcome"], "leftToContainerd")
    expect_equal(bed.nodes[1].images(), [])
