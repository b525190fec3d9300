"""A registry in memory, for tests with thousands of images, and the layers to fill it with."""

import base64
import collections
import contextlib
import functools
import gzip
import hashlib
import http.server
import io
import json
import os
import re
import shutil
import subprocess
import tarfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import rig

OCI = "application/vnd.oci.image."
# For the repositories `private/*`.
LOGIN = {"username": "tenant", "password": "secret"}
ZSTD_MAGIC = bytes.fromhex("28b52ffd")
Entry = tuple[tarfile.TarInfo, bytes]


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


@dataclass(frozen=True, eq=False)
class Layer:
    blob: bytes
    diff_id: str

    @functools.cached_property
    def digest(self) -> str:
        return digest(self.blob)

    @property
    def compression(self) -> str:
        return "zstd" if self.blob[:4] == ZSTD_MAGIC else "gzip"

    def as_zstd(self) -> "Layer":
        archive = gzip.decompress(self.blob)
        return Layer(subprocess.run(["zstd", "-q"], input=archive, stdout=subprocess.PIPE, check=True, timeout=600).stdout, self.diff_id)

    @staticmethod
    def of_entries(entries: Iterable[Entry]) -> "Layer":
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.PAX_FORMAT) as tar:
            for entry, content in entries:
                entry.size = len(content)
                tar.addfile(entry, io.BytesIO(content))
        return Layer(gzip.compress(archive.getvalue(), 1, mtime=0), digest(archive.getvalue()))

    @staticmethod
    def of_files(files: Mapping[str, bytes]) -> "Layer":
        entries = [(tarfile.TarInfo(name), content) for name, content in files.items()]
        for entry, _ in entries:
            entry.mode = 0o755
        return Layer.of_entries(entries)


@functools.cache
def busybox() -> bytes:
    return Path(shutil.which("busybox") or "busybox").read_bytes()


def layers_of(layout: Path) -> list[Layer]:
    """The layers of the image in an OCI layout."""
    def blob(descriptor: dict[str, Any]) -> bytes:
        return (layout / "blobs" / str(descriptor["digest"]).replace(":", "/")).read_bytes()

    manifest = json.loads(blob(json.loads((layout / "index.json").read_text())["manifests"][0]))
    return list(map(Layer, map(blob, manifest["layers"]), json.loads(blob(manifest["config"]))["rootfs"]["diff_ids"]))


@dataclass(frozen=True)
class Image:
    reference: str
    repository: str
    tag: str
    manifest: str
    config: str
    layers: Sequence[Layer]

    @property
    def chains(self) -> list[str]:
        """The names of its snapshots, lowest first."""
        found: list[str] = []
        for layer in self.layers:
            found.append(digest(f"{found[-1]} {layer.diff_id}".encode()) if found else layer.diff_id)
        return found


class MemoryRegistry(http.server.ThreadingHTTPServer):
    """Listens on loopback. It accepts uploads, so that `chunkctl image index` works."""

    request_queue_size = 256

    def __init__(self, handler: type["Handler"] | None = None) -> None:
        super().__init__(("127.0.0.1", 0), handler or Handler)
        self.host = f"127.0.0.1:{self.server_port}"
        # By repository, and then by tag or digest.
        self.content: dict[str, dict[str, bytes]] = collections.defaultdict(dict)
        # The bytes of the responses, by the tag or digest in the request.
        self.sent: collections.Counter[str] = collections.Counter()
        # Those among them that are the last 4 KiB of a larger blob, from which nodes derive a layer's key.
        self.sampled: collections.Counter[str] = collections.Counter()
        self.held: dict[str, threading.Event] = {}
        # By digest and offset. See `holding_piece`.
        self.held_pieces: dict[tuple[str, int], threading.Event] = {}
        # Of the private repositories whose password is not that of LOGIN.
        self.passwords: dict[str, str] = {}
        self.is_down = False
        # Called with the path of each GET or HEAD, before its response.
        self.on_request: Callable[[str], None] = lambda _: None
        # Seconds before each response, and bytes per second for all of them together. 0: no limit.
        self.latency, self.rate, self.link = 0.0, 0.0, threading.Lock()
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def handle_error(self, *_: object) -> None:
        """Killed clients reset their connections."""

    def push(self, name: str, layers: Sequence[Layer], architecture: str = "", **config: object) -> Image:
        """`name` is `REPOSITORY:TAG`. Images with different names have different manifests. The default architecture is this machine's."""
        def descriptor(kind: str, name: str, blob: bytes) -> dict[str, object]:
            return {"mediaType": OCI + kind, "digest": name, "size": len(blob)}

        repository, tag = name.split(":")
        document = json.dumps({
            "architecture": architecture or {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine], "os": "linux",
            "config": {"Env": ["PATH=/usr/sbin:/usr/bin", f"IMAGE={name}"], **config},
            "rootfs": {"type": "layers", "diff_ids": [layer.diff_id for layer in layers]}}).encode()
        manifest = json.dumps({
            "schemaVersion": 2, "mediaType": OCI + "manifest.v1+json", "config": descriptor("config.v1+json", digest(document), document),
            "layers": [descriptor(f"layer.v1.tar+{layer.compression}", layer.digest, layer.blob) for layer in layers]}).encode()
        self.content[repository] |= {layer.digest: layer.blob for layer in layers}
        self.content[repository] |= {tag: manifest, digest(manifest): manifest, digest(document): document}
        return Image(f"{self.host}/{name}", repository, tag, digest(manifest), digest(document), layers)

    def delete(self, image: Image) -> None:
        """As a retention rule does. The layers stay."""
        for name in (image.tag, image.manifest, image.config):
            del self.content[image.repository][name]

    @contextlib.contextmanager
    def holding(self, *layers: Layer) -> Iterator[None]:
        """Downloads of these layers wait until the end, so that they stay incomplete with the default settings."""
        released = threading.Event()
        self.held |= {layer.digest: released for layer in layers}
        try:
            yield
        finally:
            released.set()

    @contextlib.contextmanager
    def holding_piece(self, layer: Layer, offset: int) -> Iterator[None]:
        """The next response with more than 4 KiB from this offset trickles until the end. Silence would make a pull give up."""
        released = self.held_pieces[layer.digest, offset] = threading.Event()
        try:
            yield
        finally:
            self.held_pieces.pop((layer.digest, offset), None)
            released.set()

    def await_held_piece(self) -> None:
        rig.until(120, "the held piece is requested", lambda: not self.held_pieces)

    @contextlib.contextmanager
    def observing(self, on_request: Callable[[str], None]) -> Iterator[None]:
        earlier, self.on_request = self.on_request, on_request
        try:
            yield
        finally:
            self.on_request = earlier

    @contextlib.contextmanager
    def down(self) -> Iterator[None]:
        """Closes every connection without a response."""
        self.is_down = True
        try:
            yield
        finally:
            self.is_down = False


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True
    # Docker tries TLS first, and falls back only if the error has a status line.
    default_request_version = "HTTP/1.0"
    server: MemoryRegistry

    def log_message(self, *_: object) -> None:
        pass

    def target(self) -> tuple[str, str, str]:
        """The repository, `manifests` or `blobs`, and the rest of the path. All are empty for another path."""
        match = re.fullmatch(r"/v2/(.+)/(manifests|blobs)/(.+)", urllib.parse.unquote(self.path.split("?")[0]))
        return (match[1], match[2], match[3]) if match else ("", "", "")

    def encoded_login(self, repository: str) -> str:
        return base64.b64encode(f"{LOGIN['username']}:{self.server.passwords.get(repository, LOGIN['password'])}".encode()).decode()

    def is_authorized(self, repository: str) -> bool:
        return not repository.startswith("private/") or self.headers["Authorization"] == f"Basic {self.encoded_login(repository)}"

    def challenge(self, repository: str) -> str:
        return 'Basic realm="test"'

    def do_GET(self) -> None:
        repository, kind, name = self.target()
        self.server.on_request(self.path)
        if self.command == "GET" and name in self.server.held:
            self.server.held[name].wait()
        if self.server.is_down:
            self.close_connection = True
            return
        time.sleep(self.server.latency)
        if not self.is_authorized(repository):
            return self.respond(401, {"WWW-Authenticate": self.challenge(repository)})
        content = self.server.content.get(repository, {}).get(name)
        if content is None:
            return self.respond(200 if self.path == "/v2/" else 404, {})
        status, headers, body, is_sample = 200, {}, memoryview(content), False
        released = None
        if kind == "manifests":
            headers = {"Content-Type": json.loads(content)["mediaType"], "Docker-Content-Digest": digest(content)}
        elif span := re.fullmatch(r"bytes=(\d+)-(\d*)", self.headers["Range"] or ""):
            first, last = int(span[1]), min(int(span[2] or len(content)), len(content) - 1)
            status, headers, body = 206, {"Content-Range": f"bytes {first}-{last}/{len(content)}"}, body[first:last + 1]
            is_sample = 0 < first == len(content) - 4096 and len(body) == 4096
            if self.command == "GET" and len(body) > 4096:
                released = self.server.held_pieces.pop((name, first), None)
        self.respond(status, headers, len(body))
        while released and len(body) > 4096 and not released.wait(0.25):
            self.send_piece(body[:4096])
            self.server.sent[name] += 4096
            body = body[4096:]
        for start in range(0, len(body) if self.command == "GET" else 0, 1 << 18):
            piece = body[start:start + (1 << 18)]
            if rate := self.server.rate:
                with self.server.link:
                    time.sleep(len(piece) / rate)
            self.send_piece(piece)
            self.server.sent[name] += len(piece)
            self.server.sampled[name] += len(piece) * is_sample

    do_HEAD = do_GET

    def send_piece(self, piece: memoryview) -> None:
        self.wfile.write(piece)

    def do_POST(self) -> None:
        self.respond(202, {"Location": f"/v2/{self.target()[0]}/blobs/uploads/new"})

    def do_PUT(self) -> None:
        repository, kind, name = self.target()
        content = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.content[repository] |= {digest(content): content} | ({name: content} if kind == "manifests" else {})
        self.respond(201, {"Docker-Content-Digest": digest(content)})

    def respond(self, status: int, headers: dict[str, str], length: int = 0) -> None:
        self.send_response(status)
        for name, value in (headers | {"Content-Length": str(length)}).items():
            self.send_header(name, value)
        self.end_headers()
