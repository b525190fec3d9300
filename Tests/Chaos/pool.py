"""Generates images and models, and publishes them. Readers compare with the generated files, which chunkd never writes."""

import dataclasses
import glob
import gzip
import hashlib
import http.client
import io
import json
import os
import random
import tarfile
from contextlib import closing
from pathlib import Path
from typing import Any

import rig
from kinds import HUB_MODEL, INDEXED, INDEXED_MODEL, KINDS, NATIVE, UNINDEXED
from rig.stand_ins.hub import Hub

Files = dict[str, bytes]
Json = dict[str, Any]

PAGE = 4096
OCI = "application/vnd.oci.image."
MANIFEST = OCI + "manifest.v1+json"
# Three images of each kind, so that a node finds some on its peers and others only at their origin.
IMAGES_PER_KIND, MEBIBYTES = 3, 5
# Half of the byte values, without zero: the data compresses, and a page of zeros is never correct.
ALPHABET = bytes(1 + value % 128 for value in range(256))


@dataclasses.dataclass
class Image:
    kind: str
    reference: str
    # The expected files. `source`.json has the position of each in its blob (see residency.py).
    source: str
    # The size of each blob on a node. No two blobs of a pool have the same.
    blob_sizes: list[int]
    # The registry's files that hold it.
    registry_files: list[str]
    # containerd's name for the snapshot of its top layer.
    chain_id: str | None


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def padded(size: int) -> int:
    return -(-size // PAGE) * PAGE


def content(chance: random.Random, size: int) -> bytes:
    """Every eighth KiB repeats an earlier one, so that decompression from a checkpoint needs the right window."""
    data = bytearray(chance.randbytes(size).translate(ALPHABET))
    for at in range(32 << 10, size - 1024, 8 << 10):
        earlier = at - chance.randrange(1024, 32 << 10)
        data[at:at + 1024] = data[earlier:earlier + 1024]
    return bytes(data)


def archive(files: Files) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(data), 0o755
            tar.addfile(entry, io.BytesIO(data))
    return out.getvalue()


class Pool:
    """The caller must be able to reach `registry`, whose directory is `storage`. `node` runs chunkctl, and trusts the CA in `pki`."""

    def __init__(self, node: rig.Node, registry: str, storage: str, hub: Hub, pki: str, seed: object) -> None:
        self.node, self.registry, self.storage, self.hub = node, registry, storage, hub
        self.random = random.Random(f"{seed} images")
        self.made = 0
        self.sizes: set[int] = set()
        rig.run(f"{rig.PROGRAMS}/chunkctl", "pki", "issue", pki, "pipeline", "--indexer")
        self.signer = ["--cert", f"{pki}/pipeline.crt", "--key", f"{pki}/pipeline.key"]
        self.images: list[Image] = []
        for kind in KINDS:
            base = self.base_layer()
            self.images += [self.make(kind, MEBIBYTES, base) for _ in range(IMAGES_PER_KIND)]
        # Left to hydration. Once an image has been read, its learned trace downloads it instead.
        self.unread = [self.make(kind, 2) for kind in (NATIVE, INDEXED, INDEXED_MODEL)]

    def make(self, kind: str, mebibytes: int, base: Files | None = None) -> Image:
        """Publishes a new image. OCI images with the same `base` share that layer."""
        self.made += 1
        name, source = f"chaos/{self.made}", Path(rig.WORK, "sources", str(self.made))
        reference, before = f"{self.registry}/{name}:1", self.registry_files()
        blobs = self.generate(kind, mebibytes << 20, base)
        write_source(source, blobs)
        if kind == NATIVE:
            self.node.control("image", "build", source, reference)
        elif kind == HUB_MODEL:
            self.hub.commit(name, source)
            reference = f"hf://{name}"
        elif kind == INDEXED_MODEL:
            self.push_model(name, blobs)
        else:
            self.push_image(name, blobs)
        if kind in (INDEXED, INDEXED_MODEL):
            self.node.control("image", "index", reference, *self.signer)
        return Image(kind, reference, str(source), [blob_size(blob) for blob in blobs], sorted(self.registry_files() - before),
                     self.chain_id(name) if kind in (NATIVE, INDEXED, UNINDEXED) else None)

    def registry_files(self) -> set[str]:
        return set(glob.glob(f"{self.storage}/docker/registry/v2/blobs/sha256/*/*/data"))

    # Content

    def generate(self, kind: str, size: int, base: Files | None) -> list[Files]:
        """The files of each blob, in the order in which a node stores them."""
        if kind == NATIVE:
            return [self.blob(["data-1", "data-2", "data-3", "data-4"], size, self.program())]
        if kind in (HUB_MODEL, INDEXED_MODEL):
            return [self.blob([f"{part}.safetensors"], size // 3) for part in range(3)]
        # The top layer replaces one file and deletes another.
        return [base or self.base_layer(), self.blob(["data-1", "data-2"], size // 2, {"data-3": b"replaced", "data-5": b"deleted"}),
                self.blob(["data-3", "data-4"], size // 2, {".wh.data-5": b""})]

    @staticmethod
    def program() -> Files:
        return {"busybox": Path("/bin/busybox").read_bytes()}

    def base_layer(self) -> Files:
        return self.blob(["data-0"], 256 << 10, self.program())

    def blob(self, names: list[str], size: int, first: Files | None = None) -> Files:
        mean = size // len(names)
        files = (first or {}) | {name: content(self.random, self.random.randrange(mean // 2, mean * 3 // 2)) for name in names}
        while blob_size(files) in self.sizes:
            files[names[-1]] += content(self.random, PAGE)
        self.sizes.add(blob_size(files))
        return files

    # The registry

    def request(self, method: str, path: str, body: bytes = b"", media_type: str = "application/octet-stream") -> tuple[str, bytes]:
        """Returns the Location header and the body."""
        with closing(http.client.HTTPConnection(self.registry, timeout=120)) as connection:
            connection.request(method, path, body, {"Content-Type": media_type, "Accept": MANIFEST})
            reply = connection.getresponse()
            data = reply.read()
        if reply.status >= 300:
            raise rig.Failed(f"{method} {path}: status {reply.status}: {data!r}")
        return reply.headers["Location"], data

    def upload(self, name: str, media_type: str, data: bytes) -> Json:
        location, _ = self.request("POST", f"/v2/{name}/blobs/uploads/")
        self.request("PUT", f"{location}&digest={digest(data)}", data)
        return {"mediaType": media_type, "digest": digest(data), "size": len(data)}

    def push(self, name: str, config_type: str, config: Json, **fields: object) -> None:
        manifest = {"schemaVersion": 2, "mediaType": MANIFEST, "config": self.upload(name, config_type, json.dumps(config).encode())}
        self.request("PUT", f"/v2/{name}/manifests/1", json.dumps(manifest | fields).encode(), MANIFEST)

    def push_image(self, name: str, layers: list[Files]) -> None:
        archives = [archive(files) for files in layers]
        config = {"architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine], "os": "linux",
                  "rootfs": {"type": "layers", "diff_ids": [digest(tar) for tar in archives]}}
        self.push(name, OCI + "config.v1+json", config,
                  layers=[self.upload(name, OCI + "layer.v1.tar+gzip", gzip.compress(tar, 1, mtime=0)) for tar in archives])

    def push_model(self, name: str, blobs: list[Files]) -> None:
        """As a ModelPack artifact with one raw layer per file."""
        layers = [self.upload(name, "application/vnd.cncf.model.weight.v1.raw", data) | {"annotations": {"org.cncf.model.filepath": path}}
                  for files in blobs for path, data in files.items()]
        config = {"descriptor": {}, "config": {}, "modelfs": {"type": "layers", "diffIds": [layer["digest"] for layer in layers]}}
        self.push(name, "application/vnd.cncf.model.config.v1+json", config,
                  artifactType="application/vnd.cncf.model.manifest.v1+json", layers=layers)

    def chain_id(self, name: str) -> str:
        config = json.loads(self.request("GET", f"/v2/{name}/manifests/1")[1])["config"]["digest"]
        chain, *rest = json.loads(self.request("GET", f"/v2/{name}/blobs/{config}")[1])["rootfs"]["diff_ids"]
        for diff_id in rest:
            chain = digest(f"{chain} {diff_id}".encode())
        return str(chain)


def blob_size(files: Files) -> int:
    return sum(padded(len(data)) for data in files.values())


def write_source(source: Path, blobs: list[Files]) -> None:
    """Writes the tree that the blobs give when each is applied over those before it, and the position of each file."""
    source.mkdir(parents=True)
    positions = {}
    for files in blobs:
        offset = 0
        for name, data in files.items():
            if name.startswith(".wh."):
                (source / name.removeprefix(".wh.")).unlink()
            else:
                (source / name).write_bytes(data)
                (source / name).chmod(0o755)
                positions[name] = (blob_size(files), offset)
            offset += padded(len(data))
    source.with_suffix(".json").write_text(json.dumps(positions))
