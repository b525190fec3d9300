"""Four nodes and the indexer with MinIO, which keeps the checksums of boto3's uploads, behind a limit on the request rate."""

import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import rig
from models.support import MIB, expect_at_most, expect_equal, expect_files
from rig.hub_cluster import HOST, TIMEOUT
from rig.stand_ins.bucket_front import MOMENTS, SLOW_DOWN, Outage

from .scene import READER, SAMPLES

pytestmark = pytest.mark.long

WEIGHTS = "model.safetensors"


def shards(scene):
    return scene.put({f"{number}.safetensors": scene.weights(25) for number in range(2)})


def await_indexer(scene, files):
    log = scene.directory / "indexer.log"
    rig.until(TIMEOUT, "the indexer reads the objects", lambda: len(files) <= sum(
        "object read" in line and f"{scene.reference}/" in line for line in log.read_text().splitlines()))


def burst(scene, files, copies=2.1):
    """All nodes mount at once."""
    for mounted in scene.mount_at_once(scene.nodes, scene.reference, **READER):
        expect_files(mounted, files)
    await_indexer(scene, files)
    expect_at_most(scene.front.sent(), copies * sum(map(len, files.values())))


def part_requests(scene):
    return sum("partNumber" in request.query and not request.is_refused for request in scene.front.log)


def put_in_parts(scene, mebibytes):
    place, parts = {"Bucket": scene.bucket, "Key": f"{scene.prefix}/{WEIGHTS}"}, [scene.random.randbytes(size * MIB) for size in mebibytes]
    client = scene.store.client
    place["UploadId"] = client.create_multipart_upload(**place, ChecksumAlgorithm="CRC32")["UploadId"]
    replies = [client.upload_part(**place, PartNumber=number, Body=part, ChecksumAlgorithm="CRC32") for number, part in enumerate(parts, 1)]
    client.complete_multipart_upload(**place, MultipartUpload={"Parts": [
        {"PartNumber": number, "ETag": reply["ETag"], "ChecksumCRC32": reply["ChecksumCRC32"]} for number, reply in enumerate(replies, 1)]})
    return {WEIGHTS: b"".join(parts)}


def test_default_upload(scene):
    """Two nodes ask for the first and the last part, however many there are of both."""
    burst(scene, scene.put({WEIGHTS: scene.weights(50)}))
    expect_equal(part_requests(scene), 4)


def test_unequal_parts(scene):
    """Two nodes ask for every part."""
    burst(scene, put_in_parts(scene, [5, 7, 6, 8, 1]))
    expect_equal(part_requests(scene), 2 * (2 + 5))


def test_parts_that_seem_equal(scene):
    """The first and the last part suggest equal ones. The mismatch that follows is not the object's fault."""
    burst(scene, put_in_parts(scene, [6, 5, 7, 1]), copies=4.1)
    assert not any(f"{scene.reference}" in line and "alone" in line for log in scene.logs() for line in log.read_text().splitlines())


def test_damaged_download(scene):
    scene.put({WEIGHTS: scene.weights(20)})
    scene.front.faults.after = lambda request, _, block: (
        bytes([block[0] ^ 1]) + block[1:] if "if-match" in request.headers and request.start == 8 * MIB else block)
    scene.refusal("does not match the store's own checksum: its CRC32", **READER)


@pytest.mark.parametrize("moment", MOMENTS)
def test_slow_down(scene, moment):
    files = shards(scene)
    scene.front.faults.rate = 50
    scene.front.faults.before = outage = Outage(MOMENTS[moment], 3)
    burst(scene, files)
    assert outage.refused


@pytest.mark.parametrize("moment", ["listing", "checksums", "indexer", "proofs"])
def test_outage(scene, moment):
    """It opens every circuit breaker."""
    files = shards(scene)
    scene.front.faults.before = outage = Outage(MOMENTS[moment], 8, (500, "InternalError", "Try again."))
    burst(scene, files)
    assert outage.refused


def test_restarted_indexer(scene):
    """Waiting nodes go on waiting."""
    files, lock, restarted = shards(scene), threading.Lock(), threading.Event()

    def restart(request):
        if request.client != HOST or restarted.is_set():
            return None
        with lock:
            if not restarted.is_set():
                scene.script("indexer", "stop")
                scene.script("indexer", "start")
                restarted.set()
        # Data sent to the stopped indexer would count as traffic.
        return SLOW_DOWN

    scene.front.faults.before = restart
    burst(scene, files)
    assert restarted.is_set()
    expect_equal(sum(scene.front.sent(node.address) > SAMPLES for node in scene.nodes), 1)


def test_indexer_without_access(scene):
    """A store that refuses only the indexer makes that unusable."""
    files = scene.put(scene.model(5))
    scene.front.faults.before = lambda request: (403, "AccessDenied", "Access Denied") if request.client == HOST else None
    for mounted in scene.mount_at_once(scene.nodes, scene.reference, **READER):
        expect_files(mounted, files)


def test_throttled_samples(scene):
    """No sample is read twice."""
    files, refused = scene.put({f"{number:03}.json": scene.random.randbytes(500) for number in range(200)}), set()

    def before(request):
        if request.key.endswith(("0.json", "5.json")) and request.key not in refused:
            refused.add(request.key)
            return SLOW_DOWN
        return None

    scene.front.faults.before, scene.front.faults.rate = before, 100
    expect_files(Path(scene.volume(READER)["result"]["mountPath"]), files)
    expect_equal(len(refused), 40)
    # A sample, the proof of access, and the download. The indexer may still be retrying another test's object.
    expect_at_most(sum(request.sent for request in scene.front.log if f"/{scene.prefix}/" in request.key), 3 * 200 * 500)
    expect_at_most(sum(request.is_refused for request in scene.front.log), len(scene.front.log) / 2)


def test_files_are_shared_during_the_download(scene):
    """All nodes have the first object while the store still withholds the second."""
    files, resume = scene.put({"first.bin": scene.weights(12), "second.bin": scene.weights(5)}), threading.Event()

    def before(request):
        if request.key.endswith("second.bin") and "if-match" in request.headers:
            resume.wait(TIMEOUT)

    scene.front.faults.before = before
    with ThreadPoolExecutor(1) as pool:
        mounts = pool.submit(burst, scene, files)
        try:
            rig.until(30, "all nodes have the first file", lambda: all(node.blobs(len(files["first.bin"])) for node in scene.nodes))
        finally:
            resume.set()
        mounts.result()


@pytest.mark.parametrize("is_whole", [False, True], ids=["same-etag", "other-etag"])
def test_same_bytes_again(scene, is_whole):
    """A lazy mount reads an object that was uploaded again, in the same way or in another."""
    files, (first, second, *_) = scene.put({WEIGHTS: scene.weights(20)}), scene.nodes
    with scene.awaiting_index():
        first.mount(scene.reference, **READER)
    await_indexer(scene, files)
    first.clear()
    pending = [True]
    scene.front.faults.before = lambda request: SLOW_DOWN if pending and request.length > 4096 else None
    mounted = second.mount(scene.reference, **READER)
    if is_whole:
        scene.store.client.put_object(Bucket=scene.bucket, Key=f"{scene.prefix}/{WEIGHTS}", Body=files[WEIGHTS])
    else:
        scene.put(files)
        assert b"overwritten" not in second.attempt("doctor").stdout
    pending.clear()
    expect_files(mounted, files)
