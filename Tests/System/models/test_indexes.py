"""Lazy indexes of artifacts, made by `chunkctl image index`."""

import gzip
import json
import subprocess
from pathlib import Path

import pytest
import rig
from rig.hub_cluster import REGISTRY, TIMEOUT

from .support import (
    MIB, TOKEN, WEIGHTS, Testbed, expect_at_most, expect_equal, expect_error, expect_files, expect_refusal, invert_bytes, sha256, tar)

PARTS = "dev.chunkd.lazy-index.parts"


def signer(bed: Testbed, name: str = "pipeline") -> tuple[object, ...]:
    """Issues a certificate that the nodes trust, and returns the options that sign with it."""
    rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", bed.directory / "pki", name, "--indexer", "--out", bed.scratch, "--force")
    return ("--cert", bed.scratch / f"{name}.crt", "--key", bed.scratch / f"{name}.key")


def falsify(layout: Path, artifact: str, key: Path) -> None:
    """Changes the first state in the index of a single file, and signs the result."""
    def store(content: bytes) -> dict[str, object]:
        (layout / "blobs/sha256" / sha256(content)).write_bytes(content)
        return {"digest": f"sha256:{sha256(content)}", "size": len(content)}

    def load(digest: str) -> bytes:
        return (layout / "blobs" / digest.replace(":", "/")).read_bytes()

    manifest = json.loads(load(artifact))
    (pack,) = manifest["layers"]
    rest, parts = load(pack["digest"]), {}
    for entry in pack["annotations"][PARTS].split(","):
        layer, kind, size, _ = entry.split(":")
        parts[kind], rest = rest[:int(size)], rest[int(size):]
    # The state follows the header, the table's header and the chunk's end offset.
    parts["chunks"] = parts["chunks"][:72] + bytes(32) + parts["chunks"][104:]
    lines = parts["voucher"].splitlines(keepends=True)
    statement = b"".join(lines[:3]) + f"index {sha256(parts['chunks'])}\n".encode()
    signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", key], input=statement, timeout=TIMEOUT)
    parts["voucher"] = statement + lines[4] + f"signature {signature.hex()}\n".encode()
    pack |= store(b"".join(parts.values()))
    pack["annotations"][PARTS] = ",".join(f"{layer}:{kind}:{len(part)}:{sha256(part)}" for kind, part in parts.items())
    listing = json.loads((layout / "index.json").read_bytes())
    (tag,) = listing["manifests"]
    referrers = json.loads(load(tag["digest"]))
    referrers["manifests"][0] |= store(json.dumps(manifest).encode())
    tag |= store(json.dumps(referrers).encode())
    (layout / "index.json").write_text(json.dumps(listing))


@pytest.mark.settings(rig.ON_DEMAND)
def test_indexed_artifact(bed: Testbed) -> None:
    """files and tar layers mount lazily, also as a selection, and with the index of a peer"""
    (first, second, third), raw, zipped = bed.nodes, bed.model(9) | {"empty": b""}, {"extra/adapter.bin": bed.weights(1)}
    layers = bed.raw_layers(raw)
    diff_ids = [*(layer["digest"] for layer in layers), f"sha256:{sha256(tar(zipped))}"]
    layers.append(bed.push_blob(gzip.compress(tar(zipped)), "application/vnd.cncf.model.weight.v1.tar+gzip", *zipped))
    reference, trust = bed.push_modelpack(layers, diff_ids), ("--indexers", bed.directory / "pki/ca.crt")
    artifact = first.control("image", "index", reference, *signer(bed))["artifactDigest"]
    assert first.control("image", "inspect", reference, "--include", WEIGHTS, *trust)["lazyIndex"]["isTrusted"]
    assert b"less than 1% of the data" in first.attempt("image", "inspect", reference).stdout
    for name, options in (("indexed", trust), ("downloaded", ())):
        first.control("image", "extract", reference, bed.scratch / name, *options)
        expect_files(bed.scratch / name, raw | zipped)

    whole, selected = first.mount(reference), second.mount(reference, "--include", WEIGHTS)
    bed.registry_file(json.loads(bed.registry_file(artifact).read_bytes())["layers"][0]["digest"]).unlink()
    from_peer = third.mount(reference)
    expect_equal([node.resident_bytes() for node in bed.nodes], [0, 0, 0])
    expect_files(whole, raw | zipped)
    expect_files(selected, {WEIGHTS: raw[WEIGHTS]})
    expect_files(from_peer, raw | zipped)


def test_unverified_output(bed: Testbed) -> None:
    """of a corrupt file, image cat writes nothing without an index, and only verified chunks with one"""
    weights, options = bed.weights(9), signer(bed)
    reference = bed.push_modelpack(bed.raw_layers({WEIGHTS: weights}))
    bed.node.control("image", "index", reference, *options)
    invert_bytes(bed.registry_file(sha256(weights)), len(weights) - 1)
    expect_equal(expect_error(bed.node, "hashes to", "image", "cat", reference, WEIGHTS), b"")
    written = expect_error(bed.node, "chunk 9", "image", "cat", reference, WEIGHTS, "--indexers", bed.directory / "pki/ca.crt")
    expect_at_most(len(written), 9 * MIB)
    assert weights.startswith(written)
    temporary = bed.write({"other": b""})
    expect_error(bed.node, "hashes to", "image", "extract", reference, bed.scratch / "out", "--temp-dir", temporary)
    expect_files(bed.scratch / "out", {})
    expect_equal([path.name for path in temporary.iterdir()], ["other"])
    expect_error(bed.node, "hashes to", "image", "index", reference, *options)


def test_index_advice(bed: Testbed) -> None:
    """image build and image index say what works for a model"""
    files, options = bed.model(1), signer(bed)
    bed.publish(files)
    artifact = bed.push_modelpack(bed.raw_layers(files))
    for source in (artifact, bed.reference):
        expect_error(bed.node, "chunkctl mount .* without a build", "image", "build", source, f"{REGISTRY}/test/built:1")
    expect_error(bed.node, "a destination is", "image", "build", bed.write(files), bed.reference)
    expect_error(bed.node, "indexes it after its first mount", "image", "index", bed.reference, *options)
    expect_error(bed.node, "whole artifact", "image", "index", f"{artifact}?include=*.json", *options)
    expect_error(bed.node, "only to container images", "image", "index", artifact, "--in-index", *options)
    chart = bed.push_manifest(config=bed.push_blob(b"{}", "application/vnd.cncf.helm.config.v1+json"),
                              layers=[bed.push_blob(b"chart", "application/vnd.cncf.helm.chart.content.v1.tar+gzip")])
    for command in ("ls", "inspect"):
        expect_error(bed.node, "helm.* neither an image nor", "image", command, chart)
    expect_refusal(bed.node, "helm.* neither an image nor", chart)


def test_borrowed_index(bed: Testbed) -> None:
    """a manifest cannot obtain the index of another by claiming to be a selection of it"""
    layers = bed.raw_layers(bed.model(1))
    indexed = bed.node.control("image", "index", bed.push_modelpack(layers), *signer(bed))["manifestDigest"]
    claim = bed.push_manifest(layers=layers, config=bed.push_blob(b"{}", "application/vnd.cncf.model.config.v1+json"),
                              annotations={"dev.chunkd.model.selected-from": indexed})
    expect_refusal(bed.node, "annotation", claim)


@pytest.mark.parametrize("mebibytes", [0, 3])
def test_copied_index(bed: Testbed, mebibytes: int) -> None:
    """a repository with a file's signed index and none of its data does not get the file when its owner mounts it"""
    files = {WEIGHTS: bed.weights(mebibytes)}
    artifact = bed.push_modelpack(bed.raw_layers(files))
    bed.node.control("image", "index", artifact, *signer(bed))
    bed.registry_file(sha256(files[WEIGHTS])).write_bytes(bytes(len(files[WEIGHTS])))
    expect_refusal(bed.node, "digest|match|sha256", artifact)
    bed.publish(files, "gated")
    expect_files(bed.node.mount(bed.reference, HF_TOKEN=TOKEN), files)
    expect_refusal(bed.node, "digest|match|sha256", artifact)


def test_invalid_index(bed: Testbed) -> None:
    """a signed index that does not match its file taints the model, which then mounts again without the index"""
    # The node keeps its count of integrity gaps, and its distrust of the signer.
    bed.is_reusable = False
    node, files, layout = bed.node, {WEIGHTS: bed.weights(3)}, bed.scratch / "layout"
    reference = bed.push_modelpack(bed.raw_layers(files))
    made = node.control("image", "index", reference, "--to", layout, *signer(bed, "faulty"))
    falsify(layout, made["artifactDigest"], bed.scratch / "faulty.key")
    node.control("image", "index", reference, "--from", layout)
    node.mount(reference)
    assert node.attempt("prefetch", reference).returncode != 0
    rig.until(TIMEOUT, "the model is tainted", lambda: node.images()[0]["tainted"])
    rig.until(TIMEOUT, "the agent reads the gate's counters", lambda: "chunkd_gate_false_vouchers_total 1" in node.metrics())
    expect_refusal(node, "index .* invalid", reference)
    node.clear()
    expect_files(node.mount(reference), files)
