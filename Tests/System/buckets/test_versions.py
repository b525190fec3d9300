"""Objects that change or are damaged during a download."""

import base64
import hashlib
import time
import zlib

import pytest
from models.support import MIB, expect_equal, expect_files

from .scene import READER

pytestmark = pytest.mark.long

WEIGHTS = "model.safetensors"


@pytest.mark.parametrize("bucket", ["models", "versioned"])
@pytest.mark.parametrize("is_deleted", [False, True], ids=["overwritten", "deleted"])
def test_change(scene, bucket, is_deleted):
    """With versioning, the listed version is read to its end. Without, the prefix is listed again."""
    scene.bucket = bucket
    old = scene.put(scene.model(30))
    new = {WEIGHTS: scene.random.randbytes(len(old[WEIGHTS]))}
    pending = scene.once_at(16 * MIB, lambda: scene.delete(WEIGHTS) if is_deleted else scene.put(new))
    mounted = scene.node.mount(scene.reference, **READER)
    expect_equal(pending, [])
    expect_files(mounted, old if bucket == "versioned" else {"config.json": old["config.json"]} | ({} if is_deleted else new))


def test_repeated_etag(scene):
    """A store that ignores If-Match, has no checksums, and gives all contents one ETag."""
    old = scene.put({WEIGHTS: scene.weights(30)})
    etag = scene.store.client.head_object(Bucket=scene.bucket, Key=f"{scene.prefix}/{WEIGHTS}")["ETag"].strip('"')
    new = {WEIGHTS: scene.random.randbytes(len(old[WEIGHTS]))}
    # Last-Modified counts whole seconds.
    time.sleep(1.1)
    scene.once_at(16 * MIB, lambda: scene.put(new))
    overwrite = scene.front.faults.before

    def before(request):
        overwrite(request)
        request.headers.pop("if-match", None)

    def after(_request, headers, block):
        headers["etag"] = f'"{etag}"'
        current = scene.store.client.head_object(Bucket=scene.bucket, Key=f"{scene.prefix}/{WEIGHTS}")["ETag"].strip('"')
        return block.replace(current.encode(), etag.encode())

    scene.front.faults.before, scene.front.faults.after = before, after
    expect_files(scene.node.mount(scene.reference, **READER), new)


def checksum(algorithm, data):
    return zlib.crc32(data).to_bytes(4, "big") if algorithm == "crc32" else hashlib.new(algorithm, data).digest()


@pytest.mark.parametrize("algorithm", ["crc32", "sha256", "sha1"])
@pytest.mark.parametrize("mebibytes", [2, 20], ids=["whole", "parts"])
def test_checksum(scene, algorithm, mebibytes):
    """SeaweedFS keeps no checksums, so the proxy adds those that AWS would have for the upload."""
    data = scene.put({WEIGHTS: scene.weights(mebibytes)})[WEIGHTS]
    parts = [data[start:start + 8 * MIB] for start in range(0, len(data), 8 * MIB)]
    summed, suffix = (data, "") if len(parts) == 1 else (b"".join(checksum(algorithm, part) for part in parts), f"-{len(parts)}")
    is_damaged = True

    def after(request, headers, block):
        if request.headers.get("x-amz-checksum-mode") == "ENABLED":
            headers[f"x-amz-checksum-{algorithm}"] = base64.b64encode(checksum(algorithm, summed)).decode() + suffix
        if "partNumber" in request.query:
            headers["content-length"] = str(len(parts[int(request.query["partNumber"]) - 1]))
        return bytes([block[0] ^ 1]) + block[1:] if is_damaged and "if-match" in request.headers and request.start == 0 else block

    scene.front.faults.after = after
    scene.refusal(f"does not match the store's own checksum: its {algorithm.upper()}", **READER)
    is_damaged = False
    expect_files(scene.node.mount(scene.reference, **READER), {WEIGHTS: data})
