"""An in-memory registry with the documented behaviour of a hosted registry or a pull-through cache.

    hosted_registry.py PORT OUTER_HOST:PORT PROFILE OVERRIDES_FILE [CERTIFICATE KEY]

PORT serves the distribution API. The outer port is the object store, a separate token server, and the registry to which
`forwards` redirects. OVERRIDES_FILE is a JSON object with fields of `Profile`, and is read for each request. Each
request is logged before it is answered:

    REQUEST api|outer METHOD STATUS BYTES_RECEIVED BYTES_IN_RESPONSE AUTHORIZATION_KIND PATH

Sizes and times are scaled down so that a test reaches them.
"""

import base64
import dataclasses
import gzip
import hashlib
import http.server
import io
import json
import pathlib
import platform
import re
import secrets
import select
import ssl
import sys
import tarfile
import threading
import time
import urllib.parse
from typing import Any

MIB = 1 << 20
MANIFEST = "application/vnd.oci.image.manifest.v1+json"
CONFIG = "application/vnd.oci.image.config.v1+json"
INDEX = "application/vnd.oci.image.index.v1+json"


@dataclasses.dataclass(frozen=True)
class Profile:
    # "none", "basic", "bearer", or "refresh" for bearer tokens that are issued for an OAuth2 refresh token.
    auth: str = "bearer"
    password: str = "secret"
    # A password that is answered with 403 and no challenge.
    expired_password: str = ""
    token_seconds: int | None = 300
    separate_token_server: bool = False
    # "direct", "signed" for a redirect to the object store, or "relative" for one to another path of the API's host.
    blobs: str = "direct"
    redirect_status: int = 307
    # Signed URLs of another generation have expired, and get `expired_url_status`.
    url_generation: int = 0
    expired_url_status: int = 403
    expired_page_has_length: bool = True
    store_is_down: bool = False
    # "always", "never", or "cached" for blobs that were sent whole before.
    ranges: str = "always"
    # The connection breaks in the middle of so many responses with a whole blob.
    broken_downloads: int = 0
    damages_blobs: bool = False
    # A cache of another generation is empty.
    cache_generation: int = 0
    # Time until an uncached blob of 1 MiB or more is answered. With `fetch_needs_client`, the fetch from upstream
    # belongs to one request and is lost with it; with `never_caches`, every request takes that long.
    fetch_seconds: float = 0
    fetch_needs_client: bool = False
    never_caches: bool = False
    hangs: bool = False
    referrers_api: bool = True
    subject_header: bool = True
    requires_known_subject: bool = False
    immutable_tags: bool = False
    max_blob: int = 64 * MIB
    max_layers: int = 1000
    # Time that the PUT of a blob of 1 MiB or more takes. With `gateway_gives_up` it is answered with 504 at once.
    commit_seconds: float = 0
    gateway_gives_up: bool = False
    # Uploads of 1 MiB or more fail with 400 once so many have succeeded.
    max_uploads: int = 1000
    # 429 for all requests, for the request with this number, and for manifests beyond this number of GETs.
    is_throttled: bool = False
    throttled_request: int = 0
    max_manifest_pulls: int = 1000
    # Redirects every request to the outer port, which issues its own tokens: to anyone, or for this password.
    forwards: bool = False
    outer_password: str = ""
    # OCI images that exist from the start, with the tag 1: a repository, and the directory that is its one layer.
    images: dict[str, str] = dataclasses.field(default_factory=dict)


PROFILES = {
    "plain": Profile(auth="none"),
    "ecr": Profile(
        auth="basic", blobs="signed", expired_url_status=400, immutable_tags=True, max_layers=500, commit_seconds=0.2
    ),
    "artifactRegistry": Profile(blobs="relative", redirect_status=302, immutable_tags=True),
    "acr": Profile(auth="refresh", blobs="signed", throttled_request=7),
    "dockerHub": Profile(separate_token_server=True, blobs="signed", max_manifest_pulls=20),
    "ghcr": Profile(blobs="signed", referrers_api=False, subject_header=False, max_blob=4 * MIB),
    "quay": Profile(
        token_seconds=None,
        blobs="signed",
        redirect_status=302,
        subject_header=False,
        requires_known_subject=True,
        max_blob=8 * MIB,
    ),
    "quayOnLocalDisk": Profile(token_seconds=None, ranges="never", subject_header=False, requires_known_subject=True),
    "harbor": Profile(token_seconds=1800, ranges="cached", immutable_tags=True),
    "nexus": Profile(auth="basic", referrers_api=False, subject_header=False, fetch_seconds=0.3),
}


@dataclasses.dataclass
class Answer(Exception):
    """A response. It is raised to end a request early."""

    status: int
    headers: dict[str, str] = dataclasses.field(default_factory=dict)
    body: bytes = b""
    is_cut_short: bool = False
    has_length: bool = True


def error(status: int, code: str, headers: dict[str, str] | None = None) -> Answer:
    return Answer(status, headers or {}, json.dumps({"errors": [{"code": code, "message": code.lower()}]}).encode())


def digest_of(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


class Registry:
    """What all requests share."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.blobs: dict[tuple[str, str], bytes] = {}
        # Media type and content, by repository and tag or digest.
        self.manifests: dict[tuple[str, str], tuple[str, bytes]] = {}
        # The port that issued a token, and the repositories and actions that it allows.
        self.tokens: dict[str, tuple[int, set[tuple[str, str]]]] = {}
        # When a blob is in the cache, by generation and digest.
        self.cached: dict[tuple[int, str], float] = {}
        self.counts: dict[str, int] = {}

    def count(self, name: str) -> int:
        with self.lock:
            self.counts[name] = self.counts.get(name, 0) + 1
            return self.counts[name]

    def add_blob(self, repository: str, media_type: str, content: bytes) -> dict[str, Any]:
        self.blobs[repository, digest_of(content)] = content
        return {"mediaType": media_type, "digest": digest_of(content), "size": len(content)}

    def add_image(self, repository: str, directory: str) -> None:
        archive = io.BytesIO()
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
            tar.add(directory, "data")
        config = {
            "os": "linux",
            "architecture": "arm64" if platform.machine() == "aarch64" else "amd64",
            "rootfs": {"type": "layers", "diff_ids": [digest_of(archive.getvalue())]},
        }
        layer = gzip.compress(archive.getvalue(), compresslevel=1)
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.add_blob(repository, CONFIG, json.dumps(config).encode()),
            "layers": [self.add_blob(repository, "application/vnd.oci.image.layer.v1.tar+gzip", layer)],
        }
        content = json.dumps(manifest).encode()
        self.manifests[repository, "1"] = self.manifests[repository, digest_of(content)] = (MANIFEST, content)


PORT = int(sys.argv[1])
OUTER_PORT = int(sys.argv[2].rpartition(":")[2])
TLS_FILES = sys.argv[5:]
SCHEME = "https" if TLS_FILES else "http"
API, OUTER = f"{SCHEME}://127.0.0.1:{PORT}", f"{SCHEME}://{sys.argv[2]}"
REGISTRY = Registry()


def current_profile() -> Profile:
    return dataclasses.replace(PROFILES[sys.argv[3]], **json.loads(pathlib.Path(sys.argv[4]).read_text()))


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, format: str, *args: Any) -> None:
        pass

    def serve(self) -> None:
        self.profile = current_profile()
        self.port: int = self.connection.getsockname()[1]
        self.body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        url = urllib.parse.urlsplit(self.path)
        self.query = urllib.parse.parse_qs(url.query)
        try:
            answer = self.route(url.path)
        except Answer as early:
            answer = early
        body = b"" if self.command == "HEAD" else answer.body
        side = "api" if self.port == PORT else "outer"
        sys.stdout.write(
            f"REQUEST {side} {self.command} {answer.status} {len(self.body)} {len(body)} {self.shown()} {url.path}\n"
        )
        self.send_response(answer.status)
        framing = {"Content-Length": str(len(answer.body))} if answer.has_length else {"Connection": "close"}
        for name, value in {**answer.headers, **framing}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if answer.is_cut_short else body)
        self.close_connection = self.close_connection or answer.is_cut_short

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = serve

    def route(self, path: str) -> Answer:
        profile = self.profile
        if profile.hangs:
            self.wait(60, while_connected=True)
        if match := re.fullmatch(r"/(?:store|artifacts-downloads)/(.+)/([^/]+)", path):
            return self.signed_blob(match[1], match[2])
        if self.port == PORT and (profile.is_throttled or REGISTRY.count("requests") == profile.throttled_request):
            return error(429, "TOOMANYREQUESTS", {"Retry-After": "1"})
        if path == "/token":
            return self.token()
        if path == "/v2/":
            self.authorize("", "")
            return Answer(200, body=b"{}")
        match = re.fullmatch(r"/v2/(.+)/(blobs/uploads|blobs|manifests|referrers)/([^/]*)", path)
        if not match:
            return error(404, "NOT_FOUND")
        repository, kind, name = match[1], match[2], urllib.parse.unquote(match[3])
        is_read = self.command in ("GET", "HEAD")
        self.authorize(repository, "pull" if is_read else "push")
        if profile.forwards and self.port == PORT:
            return Answer(307, {"Location": OUTER + self.path.replace("/v2/", "/v2/moved/", 1)})
        repository = repository.removeprefix("moved/")
        if kind == "blobs/uploads":
            return self.upload(repository, path)
        if kind == "manifests":
            return self.manifest(repository, name) if is_read else self.put_manifest(repository, name)
        return self.blob(repository, name) if kind == "blobs" else self.referrers(repository, name)

    def wait(self, seconds: float, while_connected: bool) -> None:
        if not while_connected:
            time.sleep(max(0.0, seconds))
        elif select.select([self.connection], [], [], seconds)[0]:
            raise ConnectionAbortedError

    # Authentication

    def password(self) -> str | None:
        scheme, _, value = self.headers.get("Authorization", "").partition(" ")
        return base64.b64decode(value).decode().partition(":")[2] if scheme == "Basic" else None

    def grant(self) -> tuple[int, set[tuple[str, str]]]:
        return REGISTRY.tokens.get(self.headers.get("Authorization", "").removeprefix("Bearer "), (0, set()))

    def shown(self) -> str:
        """The Authorization header for the log: the password, or the side that the token is for."""
        return self.password() or {PORT: "api-token", OUTER_PORT: "outer-token"}.get(self.grant()[0], "-")

    def authorize(self, repository: str, action: str) -> None:
        profile = self.profile
        auth = profile.auth if self.port == PORT else "bearer"
        if auth == "basic" and self.password() != profile.password:
            if self.password() == profile.expired_password:
                raise error(403, "DENIED")
            raise error(401, "UNAUTHORIZED", {"WWW-Authenticate": 'Basic realm="registry"'})
        issuer, allowed = self.grant()
        if auth in ("bearer", "refresh") and (issuer != self.port or action and (repository, action) not in allowed):
            server = OUTER if profile.separate_token_server or self.port != PORT else API
            challenge = f'Bearer realm="{server}/token",service="{self.port}"'
            raise error(401, "UNAUTHORIZED", {"WWW-Authenticate": challenge})

    def token(self) -> Answer:
        profile = self.profile
        fields = urllib.parse.parse_qs(self.body.decode()) if self.command == "POST" else self.query
        service = int(fields["service"][0])
        if service != PORT:
            is_accepted = (self.password() or "") == profile.outer_password
        elif profile.auth == "refresh":
            is_accepted = (fields.get("grant_type"), fields.get("refresh_token")) == (
                ["refresh_token"],
                [profile.password],
            )
        else:
            is_accepted = self.password() == profile.password
        if not is_accepted:
            return error(401, "UNAUTHORIZED")
        scopes = [scope.split(":") for value in fields.get("scope", []) for scope in value.split()]
        token = secrets.token_hex(16)
        REGISTRY.tokens[token] = (service, {(name, action) for _, name, all in scopes for action in all.split(",")})
        answer: dict[str, str | int] = {"access_token" if self.command == "POST" else "token": token}
        if profile.token_seconds:
            answer["expires_in"] = profile.token_seconds
        return Answer(200, body=json.dumps(answer).encode())

    # Blobs

    def blob(self, repository: str, digest: str) -> Answer:
        profile = self.profile
        if (repository, digest) not in REGISTRY.blobs:
            return error(404, "BLOB_UNKNOWN")
        if self.command == "HEAD":
            return Answer(200, {"Docker-Content-Digest": digest}, REGISTRY.blobs[repository, digest])
        if profile.blobs == "direct":
            return self.content(repository, digest)
        base = OUTER + "/store" if profile.blobs == "signed" else "/artifacts-downloads"
        location = f"{base}/{repository}/{digest}?generation={profile.url_generation}"
        return Answer(profile.redirect_status, {"Location": location})

    def signed_blob(self, repository: str, digest: str) -> Answer:
        profile = self.profile
        if profile.store_is_down:
            return Answer(503)
        # S3 allows only one way of authentication in a request.
        if self.port != PORT and "Authorization" in self.headers:
            return Answer(400)
        if self.query.get("generation") != [str(profile.url_generation)]:
            page = b"<Error>expired</Error>"
            return Answer(profile.expired_url_status, {"Location": "/login"}, page, has_length=profile.expired_page_has_length)
        return self.content(repository, digest)

    def content(self, repository: str, digest: str) -> Answer:
        profile = self.profile
        content = REGISTRY.blobs[repository, digest]
        if profile.damages_blobs:
            content = bytes(len(content))
        key = (profile.cache_generation, digest)
        was_cached = key in REGISTRY.cached
        delay = profile.fetch_seconds if len(content) >= MIB else 0
        if delay and (profile.never_caches or profile.fetch_needs_client and not was_cached):
            self.wait(delay, while_connected=True)
            delay = 0
        self.wait(REGISTRY.cached.setdefault(key, time.monotonic() + delay) - time.monotonic(), while_connected=False)
        asked = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        if not asked or profile.ranges == "never" or profile.ranges == "cached" and not was_cached:
            return Answer(200, body=content, is_cut_short=REGISTRY.count("downloads") <= profile.broken_downloads)
        first, last = int(asked[1]), min(int(asked[2]), len(content) - 1)
        return Answer(206, {"Content-Range": f"bytes {first}-{last}/{len(content)}"}, content[first : last + 1])

    def upload(self, repository: str, path: str) -> Answer:
        profile = self.profile
        if self.command == "POST":
            return Answer(202, {"Location": f"{path}{secrets.token_hex(8)}?_state=open"})
        # Artifact Registry has no chunked uploads, so no profile has them.
        if self.command != "PUT":
            return error(405, "UNSUPPORTED")
        if len(self.body) > profile.max_blob:
            return error(413, "SIZE_INVALID")
        digest, content = digest_of(self.body), self.body
        if self.query.get("digest") != [digest] or self.query.get("_state") != ["open"]:
            return error(400, "DIGEST_INVALID")
        is_large = len(content) >= MIB
        if is_large and REGISTRY.count("uploads") > profile.max_uploads:
            return error(400, "BLOB_UPLOAD_INVALID")
        commit = threading.Timer(
            profile.commit_seconds if is_large else 0, REGISTRY.blobs.update, [{(repository, digest): content}]
        )
        commit.start()
        if is_large and profile.gateway_gives_up:
            return Answer(504)
        commit.join()
        return Answer(201, {"Docker-Content-Digest": digest})

    # Manifests

    def manifest(self, repository: str, name: str) -> Answer:
        if (repository, name) not in REGISTRY.manifests:
            return error(404, "MANIFEST_UNKNOWN")
        if self.command == "GET" and REGISTRY.count("manifest pulls") > self.profile.max_manifest_pulls:
            return error(429, "TOOMANYREQUESTS", {"ratelimit-remaining": "0;w=21600"})
        media_type, content = REGISTRY.manifests[repository, name]
        return Answer(200, {"Content-Type": media_type, "Docker-Content-Digest": digest_of(content)}, content)

    def put_manifest(self, repository: str, name: str) -> Answer:
        profile = self.profile
        document, digest = json.loads(self.body), digest_of(self.body)
        if len(self.body) > 4 * MIB:
            return error(413, "MANIFEST_INVALID")
        if len(document.get("layers", [])) > profile.max_layers:
            return error(405, "UNSUPPORTED")
        blobs = [document["config"], *document["layers"]] if "config" in document else []
        if any((repository, blob["digest"]) not in REGISTRY.blobs for blob in blobs):
            return error(400, "MANIFEST_BLOB_UNKNOWN")
        subject = document.get("subject", {}).get("digest")
        if subject and profile.requires_known_subject and (repository, subject) not in REGISTRY.manifests:
            return error(400, "MANIFEST_INVALID")
        if profile.immutable_tags and REGISTRY.manifests.get((repository, name), ("", self.body))[1] != self.body:
            return error(400, "TAG_INVALID")
        entry = (self.headers["Content-Type"], self.body)
        REGISTRY.manifests[repository, name] = REGISTRY.manifests[repository, digest] = entry
        headers = {"Docker-Content-Digest": digest}
        if subject and profile.subject_header:
            headers["OCI-Subject"] = subject
        return Answer(201, headers)

    def referrers(self, repository: str, subject: str) -> Answer:
        if not self.profile.referrers_api:
            return error(404, "NOT_FOUND")
        if self.profile.requires_known_subject and (repository, subject) not in REGISTRY.manifests:
            return error(400, "MANIFEST_INVALID")
        found = []
        for (place, name), (media_type, content) in list(REGISTRY.manifests.items()):
            document = json.loads(content)
            if (place, name, document.get("subject", {}).get("digest")) == (repository, digest_of(content), subject):
                entry = {"mediaType": media_type, "digest": name, "size": len(content)}
                found.append(entry | {key: document[key] for key in ("artifactType", "annotations") if key in document})
        index = {"schemaVersion": 2, "mediaType": INDEX, "manifests": found}
        return Answer(200, {"Content-Type": INDEX}, json.dumps(index).encode())


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        if TLS_FILES:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(TLS_FILES[0], TLS_FILES[1])
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(request, client_address)


def main() -> None:
    for repository, directory in current_profile().images.items():
        REGISTRY.add_image(repository, directory)
    threading.Thread(target=Server(OUTER_PORT).serve_forever, daemon=True).start()
    Server(PORT).serve_forever()


main()
