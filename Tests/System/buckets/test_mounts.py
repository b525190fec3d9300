"""One node without an indexer."""

import contextlib
import signal
import ssl
import subprocess
import threading
from pathlib import Path

import pytest
import rig
from models.support import MIB, expect_at_most, expect_equal, expect_files, invert_bytes, read_tree
from rig.bucket_store import PORT
from rig.hub_cluster import HOST, TIMEOUT
from rig.stand_ins.bucket_front import BucketFront

from .scene import ENDPOINT, READER, SAMPLES

pytestmark = pytest.mark.long


def test_one_download(scene):
    files = scene.put(scene.model(40))
    expect_files(scene.node.mount(scene.reference, **READER), files)
    expect_at_most(scene.front.sent(), len(files["model.safetensors"]) + SAMPLES)
    scene.front.log.clear()
    expect_files(scene.node.mount(scene.reference + "/", **READER), files)
    expect_at_most(scene.front.sent(), SAMPLES)


def test_unusual_keys(scene):
    scene.prefix += "/a b+c=é"
    names = ["a b.txt", "a+b.txt", "caf\u00e9", "cafe\u0301", "100%25", "x&y<z>", "q?#", "deep/er/file"]
    files = scene.put({name: scene.random.randbytes(5000) for name in names} | {"empty": b""})
    for marker in ("", "deep/", "hollow/"):
        scene.store.client.put_object(Bucket=scene.bucket, Key=f"{scene.prefix}/{marker}")
    scene.store.client.put_object(Bucket=scene.bucket, Key=f"{scene.prefix}-sibling/file", Body=b"other")
    expect_files(scene.node.mount(scene.reference, **READER), files)
    expect_files(scene.node.mount(scene.reference + "/a b.txt", **READER), {"a b.txt": files["a b.txt"]})


def test_pages_and_patterns(scene):
    for number in range(1010):
        scene.store.client.put_object(Bucket=scene.bucket, Key=f"{scene.prefix}/{number:04}", Body=str(number).encode())
    mounted = scene.node.mount(scene.reference, "--include", "*0", "--exclude", "00*", **READER)
    expect_files(mounted, {f"{number:04}": str(number).encode() for number in range(100, 1010, 10)})
    assert any("continuation-token" in request.query for request in scene.front.log)
    scene.refusal("no file matches", None, "--include", "*.gguf", **READER)
    scene.refusal("has no objects", scene.reference + "x", **READER)


@pytest.mark.parametrize(("key", "problem"), [("../../x", r"'\.\./\.\./x' contains '\.\.'"),
                                              ("aaaaa/b", "'aaaaa/b' is also listed as a file")])
def test_refused_keys(scene, key, problem):
    """SeaweedFS cannot store these keys, so the listing is changed on its way."""
    placeholder = "z" * len(key)
    scene.put({"aaaaa": b"file", placeholder: b"other"})
    scene.front.faults.after = lambda _request, _headers, block: block.replace(placeholder.encode(), key.encode())
    scene.refusal(problem, **READER)
    expect_equal(scene.front.sent(), 0)
    expect_files(scene.node.mount(scene.reference, "--exclude", "*/*", **READER), {"aaaaa": b"file"})


def test_commands(scene):
    files, node = scene.put(scene.model(3)), scene.node
    pinned = node.control("prefetch", scene.reference, **READER)["pinnedReference"]
    node.control("pin", scene.reference)
    node.control("gc")
    invert_bytes(node.blobs(len(files["model.safetensors"]))[0], MIB)
    expect_equal(node.control("verify", "--repair", scene.reference)["repairedChunks"], 1)
    scene.put(scene.model(1))
    # As at boot: no credentials, and the objects have changed.
    expect_files(node.mount(pinned), files)
    node.control("unpin", pinned)
    node.clear()
    scene.refusal("objects have changed", pinned, **READER)


def test_lost_records(scene):
    files, node = scene.put(scene.model(3)), scene.node
    mounted = node.mount(scene.reference, **READER)
    for path in node.directory.glob("state/agent/buckets/*"):
        path.unlink()
    scene.restart(node)
    invert_bytes(node.blobs(len(files["model.safetensors"]))[0], MIB)
    expect_equal(node.control("verify", "--repair", scene.reference)["repairedChunks"], 1)
    expect_files(mounted, files)


def test_region(scene):
    scene.bucket = "public"
    files = scene.put(scene.model())
    scene.front.faults.region = "eu-west-1"
    expect_files(scene.node.mount(scene.reference, **READER, AWS_REGION="us-west-2"), files)
    scene.front.faults.region = None
    scene.front.faults.before = lambda _: (301, "PermanentRedirect", "The bucket must be addressed using the specified endpoint.")
    scene.refusal("use the endpoint of its region", scene.reference + "/other", **READER)


def test_causes(scene):
    scene.put(scene.model())
    scene.refusal("does not exist", "s3://absent/model", **READER)
    scene.front.faults.skew = 3630
    scene.refusal("clock is 60 minutes behind", **READER)
    scene.front.faults.skew = 0
    archived = (403, "InvalidObjectState", "The operation is not valid for the object's storage class")
    scene.front.faults.before = lambda request: archived if request.key.endswith("safetensors") else None
    scene.refusal("model.safetensors' is archived", **READER)


@pytest.mark.parametrize("refusal", [(503, "SlowDown", "Please reduce your request rate."), (500, "InternalError", "Try again.")],
                         ids=["slow", "outage"])
def test_temporary_failures(scene, refusal):
    files, refused = scene.put(scene.model(30)), []

    def before(request):
        if request.start >= 16 * MIB and len(refused) < 10:
            refused.append(request)
            return refusal
        return None

    scene.front.faults.before = before
    expect_files(scene.node.mount(scene.reference, **READER), files)
    expect_equal(len(refused), 10)
    expect_at_most(scene.front.sent(), 31 * MIB)
    # The node's administrator gets the last known version.
    scene.front.faults.before = lambda _: refusal
    assert b"using the last known version" in scene.node.attempt("mount", scene.reference, scene.node.mount_point(), **READER).stderr
    scene.refusal(refusal[1] + "|keeps failing", **READER, AWS_ENDPOINT_URL=ENDPOINT)
    expect_equal(scene.volume(READER)["error"]["code"], "unreachable")


def test_interruption(scene):
    """The first download is listed while it runs. What arrives after Ctrl-C is kept too."""
    files, node, resume = scene.put(scene.model(40)), scene.node, threading.Event()
    scene.once_at(24 * MIB, lambda: resume.wait(TIMEOUT))
    with subprocess.Popen(node.command("prefetch", scene.reference), env=scene.environment | READER, stderr=subprocess.DEVNULL) as command:
        try:
            rig.until(10, "it is listed", lambda: [row["doneBytes"] for row in node.control("images").get("downloads", [])] == [24 * MIB])
        finally:
            command.send_signal(signal.SIGINT)
    resume.set()
    rig.until(10, "the store has sent the rest", lambda: scene.front.sent() > 40 * MIB)
    rig.until(10, "the call has ended", lambda: not node.control("images").get("downloads"))
    expect_files(node.mount(scene.reference, **READER), files)
    expect_at_most(scene.front.sent(), 41 * MIB)


def test_private_ca(scene):
    files, address = scene.put(scene.model()), f"{HOST}:9443"
    certificate, key = Path(scene.node.directory, "store.crt"), scene.scratch / "store.key"
    rig.run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=store", "-addext", f"subjectAltName=IP:{HOST}",
            "-keyout", key, "-out", certificate)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    variables = READER | {"S3_ENDPOINT": address}
    with contextlib.closing(BucketFront((HOST, 9443), f"{HOST}:{PORT}", ("", ""), context)):
        scene.refusal("certificate", **variables)
        entry = f'registries:\n  "{address}": {{caFile: {certificate}}}\n'
        scene.node.config.write_text(scene.node.config.read_text().replace("registries:\n", entry))
        scene.restart(scene.node)
        expect_files(scene.node.mount(scene.reference, **variables), files)


def test_transformers(scene):
    source = scene.tools / "model"
    scene.put(read_tree(source))
    volume = scene.volume(READER)["result"]
    code = ("import sys, torch; from transformers import AutoModel\n"
            "assert torch.equal(*(AutoModel.from_pretrained(each).embeddings.word_embeddings.weight for each in sys.argv[1:]))")
    rig.run(*scene.node.client(scene.tools / "loaders/bin/python3", "-c", code, volume["mountPath"], source, HF_HUB_OFFLINE="1"),
            timeout=TIMEOUT)
