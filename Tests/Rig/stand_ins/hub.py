#!/usr/bin/env python3
"""A local stand-in for the Hugging Face Hub and its CDN. Tests/System/models checks it with the standard client.

It serves directories as commits, with branches, paged listings, gated and private repositories, signed redirects and rate
limits. It announces Xet without implementing it, and takes no uploads. A dataset's name begins with `datasets/`.
When it is ready, it prints its two URLs as one line of JSON.

A test imports `Hub`, or uses these routes, which take and return JSON:

    POST /_control/commit      the arguments of Hub.commit
    POST /_control/access      the arguments of Hub.restrict
    POST /_control/options     fields of Options
    GET, DELETE /_control/log  every request so far
"""

import argparse
import contextlib
import dataclasses
import functools
import hashlib
import hmac
import json
import math
import re
import signal
import socket
import socketserver
import ssl
import threading
import time
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler
from pathlib import Path, PurePosixPath
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit

Json = dict[str, Any]
Headers = dict[str, Any]

LFS_SUFFIXES = (".safetensors", ".bin", ".gguf", ".onnx", ".pt")
LFS_SIZE = 10_000_000
STARS = "*" * 64
NAME = r"(?P<name>(?:datasets/)?[^/]+(?:/[^/]+)??)"
API_NAME = rf"(?:models/|(?=datasets/)){NAME}"


@dataclasses.dataclass(slots=True)
class Options:
    page_size: int = 1000
    next_page: str | None = None  # replaces the URL in a listing's Link header
    latency: float = 0  # seconds before each response
    rate: float = 0  # bytes per second and connection; 0 is unlimited, also for responses that have begun
    redirect: bool = True  # False serves files directly, as mirrors do
    expiry: int = 3600  # seconds for which a CDN URL is valid
    key: str = "first"  # signs CDN URLs; changing it invalidates them
    window: int = 300  # seconds
    api_limit: int = 1_000_000  # requests per window, for each token or anonymous address
    resolve_limit: int = 1_000_000
    limits_anonymous: bool = False  # every address has used up its anonymous requests
    reject_api: int = 0  # this many further requests get a 429 that lasts one second
    reject_resolve: int = 0
    failing: Sequence[int] = ()  # the numbers of the requests, counted in the log, that get a 503
    outage_from: int | None = None  # the CDN answers 503 for ranges that start at this offset or later
    corrupt: Sequence[str] = ()  # paths of files whose middle byte is served inverted
    stall_after: int | None = None  # the CDN sends about this many further bytes, then waits until this is None again
    hold_from: int | None = None  # responses of more than 1 MiB wait at about this offset of their file, until this is None again
    cdn_ignores_token: bool = False  # otherwise it refuses a request with a token
    mask_sha256: bool = False  # hides a gated model's LFS digests from callers without access
    bound: bool = False  # a URL that was requested with a Range is valid for that Range only
    cdn_status: int | None = None  # the CDN answers everything with this status
    hub_status: int | None = None  # the same for the Hub
    cold: float = 0  # as a caching proxy, it answers for a revision or a large file so many seconds after the first request
    drops_link: bool = False  # listings lose their Link header
    expired: bool = False  # every token is refused, with the reason
    storage_version: int = 1  # with 2, large files have a Xet hash and no SHA-256. That the hash is their ETag is an assumption
    renamed: dict[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class File:
    source: Path
    size: int
    oid: str
    sha256: str
    pointer_size: int | None  # None if the file is stored in Git itself

    @staticmethod
    @functools.cache
    def read(source: Path, is_sha256: bool = False) -> "File":
        size, identify = source.stat().st_size, long_git_id if is_sha256 else git_id
        with source.open("rb") as stream:
            sha256 = hashlib.file_digest(stream, "sha256").hexdigest()
        if size < LFS_SIZE and not (size and source.suffix in LFS_SUFFIXES):
            return File(source, size, identify(source.read_bytes()), sha256, None)
        pointer = f"version https://git-lfs.github.com/spec/v1\noid sha256:{sha256}\nsize {size}\n".encode()
        return File(source, size, identify(pointer), sha256, len(pointer))


@dataclasses.dataclass
class Commit:
    id: str
    files: dict[str, File]
    extra_entries: Sequence[Json]


@dataclasses.dataclass
class Repository:
    access: str = "public"
    tokens: Sequence[str] = ()
    refs: dict[str, Commit] = dataclasses.field(default_factory=dict)
    commits: list[Commit] = dataclasses.field(default_factory=list)

    def find(self, revision: str) -> Commit:
        if revision in self.refs:
            return self.refs[revision]
        for commit in self.commits:
            if len(revision) >= 7 and commit.id.startswith(revision):
                return commit
        raise Refusal(404, f"Invalid rev id: {quote(revision)}", "RevisionNotFound")


class Refusal(Exception):
    def __init__(self, status: int, message: str, code: str | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.headers: Headers = {"X-Error-Message": message} | ({"X-Error-Code": code} if code else {})
        if status == 401:
            self.headers["WWW-Authenticate"] = 'Bearer realm="Authentication required", charset="UTF-8"'


def git_id(content: bytes) -> str:
    return hashlib.sha1(b"blob %d\0" % len(content) + content).hexdigest()


def long_git_id(content: bytes) -> str:
    return hashlib.sha256(b"blob %d\0" % len(content) + content).hexdigest()


class Hub:
    """Serves on background threads from the moment it is created."""

    def __init__(self, host: str = "127.0.0.1", port: int = 0, cdn_host: str | None = None, cdn_port: int = 0,
                 tls: ssl.SSLContext | None = None, log_file: Path | None = None) -> None:
        self.options = Options()
        self.repositories: dict[str, Repository] = {}
        self.accounts: set[str] = set()
        self.objects: dict[str, File] = {}
        self.windows: dict[tuple[str, str], tuple[float, int]] = {}
        self.log: list[Json] = []
        self.first_asked: dict[str, float] = {}
        self.cdn_by_host: dict[str, str] = {}  # other addresses of the CDN, by the Host that a client has asked
        self.is_holding = threading.Event()  # set when a response reaches hold_from
        self.log_file = log_file
        self.lock = threading.Lock()
        self.tls = tls
        self.servers = [Server(self, host, port, HubHandler), Server(self, cdn_host or host, cdn_port, CDNHandler)]
        self.endpoint, self.cdn = (server.url for server in self.servers)
        for server in self.servers:
            threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()

    def close(self) -> None:
        for server in self.servers:
            server.shutdown()
            server.server_close()

    def commit(self, repository: str, directory: Path | str, ref: str = "main", entries: Sequence[Json] = (),
               is_sha256: bool = False) -> str:
        """Publishes a directory, which must not change afterwards. `entries` are added to its listing as they are. `is_sha256` selects
        git's SHA-256 object format."""
        paths = sorted(path for path in Path(directory).rglob("*") if path.is_file())
        files = {str(path.relative_to(directory)): File.read(path.resolve(), is_sha256) for path in paths}
        content = json.dumps([repository, {path: file.oid for path, file in files.items()}, entries])
        commit = Commit((long_git_id if is_sha256 else git_id)(content.encode()), files, entries)
        self.objects |= {file.sha256: file for file in files.values()}
        target = self.repositories.setdefault(repository, Repository())
        target.commits.append(commit)
        target.refs[ref] = commit
        return commit.id

    def restrict(self, repository: str, access: str, tokens: Sequence[str] = ()) -> None:
        """Makes a repository public, gated or private. A token remains a valid account after it loses access."""
        if access not in ("public", "gated", "private"):
            raise ValueError(f"unknown access: {access}")
        target = self.repositories.setdefault(repository, Repository())
        target.access, target.tokens = access, tokens
        self.accounts.update(tokens)

    def await_cache(self, key: str) -> None:
        if self.options.cold:
            time.sleep(max(0, self.first_asked.setdefault(key, time.monotonic()) + self.options.cold - time.monotonic()))

    def signature(self, sha256: str, expires: str) -> str:
        return hmac.new(self.options.key.encode(), f"{sha256} {expires}".encode(), "sha256").hexdigest()


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = True
    daemon_threads = True
    request_queue_size = 1024

    def __init__(self, hub: Hub, host: str, port: int, handler: type["Handler"]) -> None:
        self.hub = hub
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        super().__init__((host, port), handler)
        if hub.tls:
            self.socket = hub.tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.scheme = "https" if hub.tls else "http"
        self.url = f"{self.scheme}://{f'[{host}]' if ':' in host else host}:{self.server_address[1]}"


class Handler(BaseHTTPRequestHandler):
    """Logging, errors and file transfers, which the Hub and the CDN have in common."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Server

    def log_message(self, format: str, *arguments: Any) -> None:
        pass

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError, ssl.SSLError):
            super().handle()

    def route(self) -> None:
        raise NotImplementedError

    def do_GET(self) -> None:
        self.hub = self.server.hub
        self.url = urlsplit(self.path)
        self.query = dict(parse_qsl(self.url.query))
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.common_headers: Headers = {}
        self.record: Json = {
            "kind": None, "method": self.command, "path": self.path, "client": self.client_address[0], "time": time.time(),
            "authorization": self.headers["Authorization"], "range": self.headers["Range"], "status": None, "bytes": 0, "file": None,
            "agent": self.headers["User-Agent"]}
        try:
            self.route()
        except Refusal as refusal:
            self.reply(refusal.status, {"error": str(refusal)}, refusal.headers)
        finally:
            if self.hub.log_file and self.record["kind"]:
                with self.hub.lock, self.hub.log_file.open("a") as stream:
                    print(json.dumps(self.record), file=stream)

    do_HEAD = do_POST = do_DELETE = do_GET

    def begin(self, kind: str) -> None:
        # Logged before the response, so that a client that has its answer always finds its request.
        self.record["kind"] = kind
        number = len(self.hub.log)
        self.hub.log.append(self.record)
        time.sleep(self.hub.options.latency)
        if number in self.hub.options.failing:
            raise Refusal(503, "Slow down")
        if self.command not in ("GET", "HEAD") and "/paths-info/" not in self.url.path:
            raise Refusal(405, "Method not allowed")

    def send_head(self, status: int, length: int, headers: Headers) -> None:
        self.record["status"] = status
        self.send_response(status)
        for name, value in (self.common_headers | headers | {"Content-Length": length}).items():
            self.send_header(name, str(value))
        self.end_headers()

    def reply(self, status: int, value: Any, headers: Headers | None = None) -> None:
        text, media_type = (value, "text/plain") if isinstance(value, str) else (json.dumps(value), "application/json")
        body = text.encode()
        self.send_head(status, len(body), {"Content-Type": f"{media_type}; charset=utf-8"} | (headers or {}))
        if self.command != "HEAD":
            self.record["bytes"] = len(body)
            self.wfile.write(body)

    def redirect(self, status: int, location: str) -> None:
        self.reply(status, f"Redirecting to {location}", {"Location": location})

    def send_file(self, path: str, file: File, etag: str) -> None:
        headers = {"Accept-Ranges": "bytes", "ETag": f'"{etag}"', "Content-Type": "application/octet-stream"}
        status, start, end = 200, 0, file.size
        is_current = self.headers.get("If-Range", headers["ETag"]) == headers["ETag"]
        if self.command == "GET" and is_current and (match := re.fullmatch(r"bytes=(?:(\d+)-(\d*)|-(\d+))", self.headers.get("Range", ""))):
            start = int(match[1]) if match[1] else max(0, end - int(match[3]))
            end = min(end, int(match[2]) + 1) if match[2] else end
            if start >= end:
                self.common_headers["Content-Range"] = f"bytes */{file.size}"
                raise Refusal(416, "Range not satisfiable")
            status, headers["Content-Range"] = 206, f"bytes {start}-{end - 1}/{file.size}"
        self.record["file"] = path
        self.send_head(status, end - start, headers)
        if self.command != "HEAD":
            self.send_bytes(file, start, end, file.size // 2 if path in self.hub.options.corrupt else -1)

    def send_bytes(self, file: File, start: int, end: int, corrupt_offset: int) -> None:
        rate = self.hub.options.rate
        step = min(1 << 20, math.ceil(rate / 20)) if rate else 1 << 20
        began = time.monotonic()
        with file.source.open("rb") as stream:
            for offset in range(start, end, step):
                count = min(step, end - offset)
                while end - start > 1 << 20 and self.is_held(offset) or not self.may_send(count):
                    time.sleep(0.02)
                if rate and self.hub.options.rate:
                    time.sleep(max(0, began + (offset + count - start) / rate - time.monotonic()))
                self.record["bytes"] += count
                if offset <= corrupt_offset < offset + count:
                    stream.seek(offset)
                    data = bytearray(stream.read(count))
                    data[corrupt_offset - offset] ^= 0xFF
                    self.wfile.write(data)
                else:
                    self.connection.sendfile(stream, offset, count)

    def is_held(self, offset: int) -> bool:
        limit = self.hub.options.hold_from
        if is_held := limit is not None and offset >= limit:
            self.hub.is_holding.set()
        return is_held

    def may_send(self, count: int) -> bool:
        return True


class CDNHandler(Handler):
    def route(self) -> None:
        self.begin("cdn")
        sha256, expires = self.url.path.rpartition("/")[2], self.query.get("Expires", "0")
        start, outage = re.match(r"bytes=(\d+)", self.headers.get("Range", "")), self.hub.options.outage_from
        if "Authorization" in self.headers and not self.hub.options.cdn_ignores_token:
            self.reply(400, "A signed URL takes no Authorization header")
        elif self.query.get("Signature") != self.hub.signature(sha256, expires) or int(expires) < time.time():
            self.reply(403, "Access denied")
        elif self.query.get("Range", self.headers["Range"]) != self.headers["Range"]:
            self.reply(403, "Signed for another range")
        elif self.hub.options.cdn_status:
            self.reply(self.hub.options.cdn_status, "Not now")
        elif start and outage is not None and int(start[1]) >= outage:
            self.reply(503, "Service unavailable")
        else:
            # A CDN's ETag is not the file's SHA-256.
            self.send_file(self.query["file"], self.hub.objects[sha256], sha256[::-1])

    def may_send(self, count: int) -> bool:
        with self.hub.lock:
            options = self.hub.options
            left = options.stall_after
            if left is not None:
                options.stall_after = max(0, left - count)
            return left != 0


class HubHandler(Handler):
    def route(self) -> None:
        if self.url.path.startswith("/_control/"):
            return self.control()
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        self.token = token if token in self.hub.accounts else None
        kind = "resolve" if re.search("/resolve(-cache)?/", self.url.path) else "api"
        self.begin(kind)
        self.count_request(kind)
        if self.hub.options.hub_status:
            raise Refusal(self.hub.options.hub_status, "Not now")
        if self.hub.options.expired and token:
            raise Refusal(401, 'User Access Token "nodes" is expired')
        if self.url.path == "/api/whoami-v2":
            if not self.token:
                raise Refusal(401, "Invalid username or password.")
            return self.reply(200, {"type": "user", "name": "tester", "orgs": []})
        for pattern, action in [
            (rf"/api/{API_NAME}/tree/([^/]+)/?(.*)", self.tree),
            (rf"/api/{API_NAME}/paths-info/([^/]+)", self.paths_info),
            (rf"/api/{API_NAME}/auth-check", self.auth_check),
            (rf"/api/{API_NAME}/revision/([^/]+)", self.info),
            (rf"/api/{API_NAME}", self.info),
            (rf"/api/resolve-cache/{API_NAME}/([0-9a-f]{{40}}|[0-9a-f]{{64}})/(.+)", self.resolve),
            (rf"/{NAME}/resolve/([^/]+)/(.+)", self.resolve),
        ]:
            if match := re.fullmatch(pattern, self.url.path):
                if new_name := self.hub.options.renamed.get(match["name"]):
                    return self.redirect(307, self.path[:match.start("name")] + new_name + self.path[match.end("name"):])
                self.open_repository(match["name"])
                return action(*map(unquote, match.groups()[1:]))  # type: ignore[operator,no-any-return]
        raise Refusal(404, "Page not found")

    def control(self) -> None:
        result: Any = {}
        try:
            match self.command, self.url.path.removeprefix("/_control/"):
                case "POST", "commit":
                    result = {"commit": self.hub.commit(**json.loads(self.body))}
                case "POST", "access":
                    self.hub.restrict(**json.loads(self.body))
                case "POST", "options":
                    with self.hub.lock:
                        self.hub.options = dataclasses.replace(self.hub.options, **json.loads(self.body))
                case "GET", "log":
                    result = self.hub.log
                case "DELETE", "log":
                    self.hub.log.clear()
                case _:
                    raise Refusal(404, "Unknown control route")
        except (TypeError, ValueError) as error:
            raise Refusal(400, ascii(error)) from error
        self.reply(200, result)

    def count_request(self, kind: str) -> None:
        with self.hub.lock:
            options, now = self.hub.options, time.monotonic()
            key = kind, self.token or self.client_address[0]
            began, used = self.hub.windows.get(key, (now, 0))
            if now >= began + options.window:
                began, used = now, 0
            self.hub.windows[key] = began, used + 1
            limit = 0 if options.limits_anonymous and not self.token else getattr(options, f"{kind}_limit")
            remaining, reset = limit - used - 1, math.ceil(began + options.window - now)
            if rejections := getattr(options, f"reject_{kind}"):
                setattr(options, f"reject_{kind}", rejections - 1)
                remaining, reset = -1, 1
        bucket = "api" if kind == "api" else "resolvers"
        self.common_headers |= {"RateLimit": f'"{bucket}";r={max(0, remaining)};t={reset}',
                                "RateLimit-Policy": f'"fixed window";"{bucket}";q={limit};w={options.window}'}
        if remaining < 0:
            raise Refusal(429, "Rate limit reached")

    def open_repository(self, name: str) -> None:
        self.name = name
        # A missing repository cannot be told from somebody else's private one.
        self.repository = self.hub.repositories.get(name, Repository("private"))
        self.has_access = self.repository.access == "public" or self.token in self.repository.tokens
        if self.repository.access == "private" and not self.has_access:
            raise Refusal(404, "Repository not found", "RepoNotFound") if self.token else Refusal(401, "Invalid username or password.")

    def require_access(self) -> None:
        if not self.has_access:
            raise Refusal(403 if self.token else 401, f"Access to model {self.name} is restricted.", "GatedRepo")

    def auth_check(self) -> None:
        self.require_access()
        self.reply(200, "OK")

    def flag(self, name: str) -> bool:
        return self.query.get(name, "").lower() in ("true", "1")

    def entry(self, path: str, file: File) -> Json:
        entry: Json = {"type": "file", "oid": file.oid, "size": file.size, "path": path}
        if file.pointer_size and self.hub.options.storage_version == 2:
            entry["xetHash"] = file.sha256[::-1] if self.has_access else STARS
        elif file.pointer_size:
            is_masked = self.hub.options.mask_sha256 and not self.has_access
            entry["lfs"] = {"oid": STARS if is_masked else file.sha256, "size": file.size, "pointerSize": file.pointer_size}
            if self.hub.options.redirect:
                entry["xetHash"] = hashlib.sha256(file.sha256.encode()).hexdigest() if self.has_access else STARS
        return entry

    def entries(self, commit: Commit) -> list[Json]:
        return [*(self.entry(path, file) for path, file in commit.files.items()), *commit.extra_entries]

    def info(self, revision: str = "main") -> None:
        commit = self.repository.find(revision)
        self.hub.await_cache(commit.id)
        siblings = []
        for entry in self.entries(commit):
            sibling = {"rfilename": entry.get("path")}
            if self.flag("blobs"):
                sibling |= {"blobId": entry.get("oid"), "size": entry.get("size")}
                if lfs := entry.get("lfs"):
                    sibling["lfs"] = {"sha256" if key == "oid" else key: value for key, value in lfs.items()}
            siblings.append(sibling)
        access = self.repository.access
        self.reply(200, {"id": self.name.removeprefix("datasets/"), "modelId": self.name, "sha": commit.id, "private": access == "private",
                         "gated": access == "gated" and "manual", "disabled": False, "tags": [], "siblings": siblings})

    def listing(self, revision: str) -> list[Json]:
        commit = self.repository.find(revision)
        directories = sorted({str(parent) for path in commit.files for parent in PurePosixPath(path).parents[:-1]})
        entries: list[Json] = [{"type": "directory", "oid": git_id(path.encode()), "size": 0, "path": path} for path in directories]
        return entries + self.entries(commit)

    def paths_info(self, revision: str) -> None:
        paths = [value for name, value in parse_qsl(self.body.decode()) if name == "paths"]
        self.reply(200, [entry for entry in self.listing(revision) if entry["path"] in paths])

    def tree(self, revision: str, directory: str) -> None:
        entries = self.listing(revision)
        if directory:
            if not any(entry["path"] == directory and entry["type"] == "directory" for entry in entries):
                raise Refusal(404, "Entry not found", "EntryNotFound")
            entries = [entry for entry in entries if entry["path"].startswith(directory + "/")]
        if not self.flag("recursive"):
            entries = [entry for entry in entries if entry["path"].rpartition("/")[0] == directory]
        start = int(self.query.get("cursor", "0").rstrip("="))
        end = start + min(self.hub.options.page_size, int(self.query.get("limit", 50 if self.flag("expand") else 1000)))
        if end < len(entries) and not self.hub.options.drops_link:
            # The padding is percent-encoded, which catches clients that encode the URL a second time.
            url = f"{self.server.scheme}://{self.headers['Host']}{self.url.path}?{urlencode(self.query | {'cursor': f'{end}=='})}"
            self.common_headers["Link"] = f'<{self.hub.options.next_page or url}>; rel="next"'
        self.reply(200, entries[start:end])

    def resolve(self, revision: str, path: str) -> None:
        # People must be able to read a gated model's terms before they accept them.
        if path != "README.md" and not path.startswith("LICENSE"):
            self.require_access()
        commit = self.repository.find(revision)
        self.common_headers["X-Repo-Commit"] = commit.id
        if not (file := commit.files.get(path)):
            raise Refusal(404, "Entry not found", "EntryNotFound")
        options = self.hub.options
        if file.pointer_size:
            self.hub.await_cache(file.sha256)
        if options.redirect and file.pointer_size:
            expires = str(math.ceil(time.time() + options.expiry))
            bound = {"Range": self.headers["Range"]} if options.bound and self.headers["Range"] else {}
            query = urlencode({"file": path, "Expires": expires, "Signature": self.hub.signature(file.sha256, expires)} | bound)
            etag = file.sha256[::-1] if options.storage_version == 2 else file.sha256
            self.common_headers |= {"X-Linked-ETag": f'"{etag}"', "X-Linked-Size": file.size, "Accept-Ranges": "bytes"}
            self.common_headers |= {"X-Xet-Hash": file.sha256[::-1], "X-Xet-Refresh-Route": f"{self.hub.endpoint}/xet-read-token"}
            cdn = self.hub.cdn_by_host.get(self.headers["Host"], self.hub.cdn)
            self.redirect(302, f"{cdn}/objects/{file.sha256}?{query}")
        elif options.redirect and self.repository.access == "public" and not self.url.path.startswith("/api/"):
            self.common_headers["X-Linked-ETag"] = f'"{file.oid}"'
            name = self.name if self.name.startswith("datasets/") else f"models/{self.name}"
            self.redirect(307, f"/api/resolve-cache/{name}/{commit.id}/{quote(path, safe='')}?etag=%22{file.oid}%22")
        else:
            self.send_file(path, file, file.sha256 if file.pointer_size else file.oid)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=0)
    parser.add_argument("--cdn-host")
    parser.add_argument("first", metavar="PORT", nargs="?", type=int, help="the same as --port")
    parser.add_argument("--cdn-port", type=int, default=0)
    parser.add_argument("--log", type=Path, help="append a line of JSON to this file after each request")
    parser.add_argument("--cert", help="serve HTTPS with this certificate")
    parser.add_argument("--key")
    for name, form in {"model": "ORG/NAME=DIR", "gated": "ORG/NAME=TOKEN", "private": "ORG/NAME=TOKEN", "set": "OPTION=JSON"}.items():
        parser.add_argument(f"--{name}", metavar=form, action="append", default=[], type=lambda text: text.split("=", 1))
    arguments = parser.parse_args()
    tls = None
    if arguments.cert:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(arguments.cert, arguments.key)
    hub = Hub(arguments.host, arguments.first or arguments.port, arguments.cdn_host, arguments.cdn_port, tls, arguments.log)
    hub.options = Options(**{name: json.loads(value) for name, value in arguments.set})
    for access in ("gated", "private"):
        grants = getattr(arguments, access)
        for name, _ in grants:
            hub.restrict(name, access, [token for other, token in grants if other == name])
    for name, directory in arguments.model:
        hub.commit(name, directory)
    print(json.dumps({"endpoint": hub.endpoint, "cdn": hub.cdn}), flush=True)
    signal.pause()


if __name__ == "__main__":
    main()
