"""A registry in memory that generates images and records requests: Tests/Support/TestSupport/IndexRegistry.swift.

index_registry.py PORT
"""

import gzip
import hashlib
import http.server
import io
import json
import re
import sys
import tarfile
import urllib.parse
from collections.abc import Iterator
from typing import Any

Document = dict[str, Any]
OCI = "application/vnd.oci.image."
MANIFEST, INDEX = OCI + "manifest.v1+json", OCI + "index.v1+json"
PARTS = {
    "voucher": "application/vnd.chunkd.layer.voucher.v1",
    "chunks": OCI + "layer.chunkd.index.v1.caibx",
    "headers": "application/vnd.chunkd.layer.headers.v1.tar+zstd",
    "places": "application/vnd.chunkd.layer.places.v1",
}
blobs: dict[str, bytes] = {}
manifests: dict[tuple[str, str], bytes] = {}
traits: set[str] = set()
requests: list[str] = []


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def blob(kind: str, content: bytes) -> Document:
    blobs[digest(content)] = content
    return {"mediaType": kind, "digest": digest(content), "size": len(content)}


def manifest(repository: str, document: Document, tag: str | None = None) -> Document:
    content = json.dumps({"schemaVersion": 2, **document}).encode()
    manifests[repository, digest(content)] = manifests[repository, tag or digest(content)] = content
    return {"mediaType": document["mediaType"], "digest": digest(content), "size": len(content)}


def image(repository: str, count: int, architecture: str, tag: str | None) -> Document:
    layers, archives = [], []
    for number in range(count):
        raw, data = io.BytesIO(), f"layer {number}\n".encode() * 2000
        with tarfile.open(fileobj=raw, mode="w") as archive:
            entry = tarfile.TarInfo(f"data{number}")
            entry.size, entry.uname = len(data), architecture
            archive.addfile(entry, io.BytesIO(data))
        archives.append(digest(raw.getvalue()))
        layers.append(blob(OCI + "layer.v1.tar+gzip", gzip.compress(raw.getvalue(), mtime=0)))
    platform = {"os": "linux", "architecture": architecture}
    config = blob(OCI + "config.v1+json", json.dumps({**platform, "rootfs": {"type": "layers", "diff_ids": archives}}).encode())
    return {**manifest(repository, {"mediaType": MANIFEST, "config": config, "layers": layers}, tag), "platform": platform}


def unpack(pack: Document) -> Iterator[Document]:
    at = 0
    for entry in pack["annotations"]["dev.chunkd.lazy-index.parts"].split(","):
        archive, kind, size, _ = entry.split(":")
        yield {**blob(PARTS[kind], blobs[pack["digest"]][at : at + int(size)]), "annotations": {"dev.chunkd.layer": archive}}
        at += int(size)


def control(verb: str, words: list[str]) -> bytes:
    if verb == "traits":
        traits.clear()
        traits.update(words)
    if verb == "image" and not words[2:]:
        image(words[0], int(words[1]), "amd64", "1")
    elif verb == "image":
        entries = [image(words[0], int(words[1]), name, None) for name in words[2:]]
        entries.append({**image(words[0], 1, "unknown", None), "platform": {"os": "unknown", "architecture": "unknown"}})
        manifest(words[0], {"mediaType": INDEX, "manifests": entries}, "1")
    for key, content in list(manifests.items()):
        document = json.loads(content)
        is_packed = document.get("artifactType", "").endswith("lazy-index.v2")
        if verb == "orphans" and "subject" in document and (key[0], document["subject"]["digest"]) not in manifests:
            del manifests[key]
        if verb == "damage" and is_packed:
            for pack in document["layers"]:
                blobs[pack["digest"]] = blobs[pack["digest"]][:-1] + b"\xa5"
        if verb == "unpack" and is_packed:
            del manifests[key], document["annotations"]["dev.chunkd.lazy-index.signer"]
            manifest(
                key[0],
                {
                    **document,
                    "artifactType": "application/vnd.chunkd.lazy-index.v1",
                    "layers": [part for pack in document["layers"] for part in unpack(pack)],
                },
            )
    taken = requests[:] if verb == "requests" else []
    del requests[: len(taken)]
    return "\n".join(taken).encode()


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def answer(self, status: int, body: bytes = b"", **fields: object) -> None:
        if self.path.startswith("/v2/") and self.path != "/v2/":
            requests.append(f"{self.command} {self.path} {status}")
        self.send_response(status)
        for name, value in {**fields, "Content_Length": len(body)}.items():
            self.send_header(name.replace("_", "-"), str(value))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_GET(self) -> None:
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        url = urllib.parse.urlsplit(self.path)
        self.query = dict(urllib.parse.parse_qsl(url.query))
        if url.path.startswith("/test/"):
            return self.answer(200, control(url.path[6:], self.body.decode().split()))
        found = re.fullmatch(r"/v2/(.+?)/(blobs|manifests|referrers)/(.*)", url.path)
        return getattr(self, found[2])(found[1], found[3]) if found else self.answer(200)

    do_HEAD = do_PUT = do_POST = do_GET

    def blobs(self, repository: str, name: str) -> None:
        if self.command == "POST":
            return self.answer(202, Location=f"/v2/{repository}/blobs/uploads/1")
        if self.command == "PUT":
            return self.answer(201, Docker_Content_Digest=blob("", self.body)["digest"])
        if name not in blobs:
            return self.answer(404)
        content, asked = blobs[name], re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        if not asked:
            return self.answer(200, content)
        return self.answer(206, content[int(asked[1]) : int(asked[2]) + 1], Content_Range=f"bytes {asked[1]}-{asked[2]}/{len(content)}")

    def manifests(self, repository: str, name: str) -> None:
        known = manifests.get((repository, name))
        if self.command == "PUT":
            if known and "immutableTags" in traits and name != digest(known):
                return self.answer(400, b'{"errors": [{"code": "TAG_INVALID"}]}')
            manifests[repository, name] = manifests[repository, digest(self.body)] = self.body
            subject = json.loads(self.body).get("subject")
            is_listed = subject and not traits & {"withoutReferrers", "forbidsReferrers"}
            return self.answer(201, **({"OCI_Subject": subject["digest"]} if is_listed else {}))
        if not known:
            return self.answer(404)
        if "requiresSignatures" in traits and "subject" in json.loads(known):
            return self.answer(412)
        return self.answer(200, known, Content_Type=json.loads(known)["mediaType"], Docker_Content_Digest=digest(known))

    def referrers(self, repository: str, subject: str) -> None:
        if "throttlesOnce" in traits:
            traits.remove("throttlesOnce")
            return self.answer(429)
        for trait, status in ("withoutReferrers", 404), ("forbidsReferrers", 403), ("throttlesReferrers", 429):
            if trait in traits:
                return self.answer(status, Retry_After=60)
        listed = [
            {"mediaType": MANIFEST, "digest": digest(b"%d" % n), "size": 2, "artifactType": "text/plain"}
            for n in range(600 if "crowded" in traits else 0)
        ]
        for (place, name), content in list(manifests.items()):
            document = json.loads(content)
            if (place, name, document.get("subject", {}).get("digest")) == (repository, digest(content), subject):
                listed.append(
                    {
                        "mediaType": MANIFEST,
                        "digest": name,
                        "size": len(content),
                        "artifactType": document["artifactType"],
                        "annotations": document.get("annotations", {}),
                    }
                )
        listed = [entry for entry in listed if entry["artifactType"] == self.query.get("artifactType", entry["artifactType"])]
        return self.answer(200, json.dumps({"schemaVersion": 2, "mediaType": INDEX, "manifests": listed}).encode(), Content_Type=INDEX)


http.server.ThreadingHTTPServer.request_queue_size = 256
http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
