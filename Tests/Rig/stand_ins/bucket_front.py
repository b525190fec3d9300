"""A proxy before a real S3 store. It counts bytes, plays AWS's faults, and is a stand-in for STS.

The store checks the signatures of its own keys. For the temporary keys of the stand-in, the proxy checks them, and
signs the request again with a key of the store.
"""

import dataclasses
import hashlib
import hmac
import http.client
import itertools
import re
import ssl
import threading
import time
from collections.abc import Callable
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlsplit

ALGORITHM = "AWS4-HMAC-SHA256"
Refusal = tuple[int, str, str]
SLOW_DOWN = (503, "SlowDown", "Please reduce your request rate.")


@dataclasses.dataclass
class Request:
    method: str
    key: str  # BUCKET/KEY
    query: dict[str, str]
    headers: dict[str, str]  # with lower-case names
    client: str
    sent: int = 0
    is_refused: bool = False

    @property
    def start(self) -> int:
        return int(match[1]) if (match := re.match(r"bytes=(\d+)", self.headers.get("range", ""))) else 0

    @property
    def length(self) -> int:
        """That of the requested range; 0 without one."""
        return int(match[1]) + 1 - self.start if (match := re.match(r"bytes=\d+-(\d+)", self.headers.get("range", ""))) else 0


# The first request of each step in a mount of a new model, whose objects have 17 to 63 MiB.
MOMENTS: dict[str, Callable[[Request], bool]] = {
    "listing": lambda request: "list-type" in request.query,
    "samples": lambda request: request.length == 4096,
    "checksums": lambda request: "partNumber" in request.query,
    "download": lambda request: request.length > 4096 and request.start > 0 and "X-Amz-Signature" not in request.query,
    "indexer": lambda request: "X-Amz-Signature" in request.query,
    # A file's key is derived from the middle of each quarter, while a sample is from the middle of the object.
    "proofs": lambda request: request.length == 4096 and request.start < 8 << 20,
}


@dataclasses.dataclass
class Outage:
    """For `Faults.before`. It refuses all requests for some seconds, from the first one that `begins` accepts."""

    begins: Callable[[Request], bool]
    seconds: float
    refusal: Refusal = SLOW_DOWN
    end: float | None = None
    refused: int = 0

    def __call__(self, request: Request) -> Refusal | None:
        if self.end is None and self.begins(request):
            self.end = time.monotonic() + self.seconds
        if self.end is None or time.monotonic() > self.end:
            return None
        self.refused += 1
        return self.refusal


@dataclasses.dataclass
class Faults:
    # Runs before a request is passed on. It may wait, change the store or the request, or refuse it.
    before: Callable[[Request], Refusal | None] = lambda _: None
    # Changes the header fields and the first block of a response's body.
    after: Callable[[Request, dict[str, str], bytes], bytes] = lambda _request, _headers, block: block
    region: str | None = None  # the only one for which requests may be signed
    skew: float = 0  # seconds by which the store's clock is ahead
    rate: float | None = None  # requests per second beyond which the answer is SlowDown; one second's worth may come at once


def canonical(query: dict[str, str]) -> str:
    return "&".join(f"{quote(name, safe='')}={quote(value, safe='')}" for name, value in sorted(query.items()))


def signature(secret: str, scope: str, stamp: str, request: Request, names: str) -> str:
    query = {name: value for name, value in request.query.items() if name != "X-Amz-Signature"}
    lines = "".join(f"{name}:{request.headers[name]}\n" for name in names.split(";"))
    payload = request.headers.get("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
    text = "\n".join([request.method, quote("/" + request.key), canonical(query), lines, names, payload])
    key = f"AWS4{secret}".encode()
    for step in [*scope.split("/"), "\n".join([ALGORITHM, stamp, scope, hashlib.sha256(text.encode()).hexdigest()])]:
        key = hmac.digest(key, step.encode(), "sha256")
    return key.hex()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: "BucketFront"

    def log_message(self, *_: Any) -> None:
        pass

    def date_time_string(self, _timestamp: float | None = None) -> str:
        return formatdate(time.time() + self.server.faults.skew, usegmt=True)

    def reply(self, status: int, body: str) -> None:
        self.send_response(status)
        self.send_header("Content-Length", str(len(body.encode())))
        if region := self.server.faults.region:
            self.send_header("x-amz-bucket-region", region)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body.encode())

    def refuse(self, refusal: Refusal) -> None:
        self.reply(refusal[0], f"<Error><Code>{refusal[1]}</Code><Message>{refusal[2]}</Message></Error>")

    def do_POST(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        front = self.server
        if form["Action"] != "AssumeRoleWithWebIdentity" or not front.trusts(form["RoleArn"], form["WebIdentityToken"]):
            return self.refuse((403, "AccessDenied", "Not authorized to perform sts:AssumeRoleWithWebIdentity"))
        name = f"ASIA{next(front.counter)}"
        front.sessions[name] = True
        fields = {"AccessKeyId": name, "SecretAccessKey": f"s3secret{name}", "SessionToken": f"s3secret/{name}+="}
        text = "".join(f"<{tag}>{value}</{tag}>" for tag, value in fields.items())
        return self.reply(200, f"<AssumeRoleWithWebIdentityResponse><Credentials>{text}</Credentials></AssumeRoleWithWebIdentityResponse>")

    def check(self, request: Request) -> Refusal | None:
        fields = dict(re.findall(r"(\w+)=([^, ]+)", request.headers.get("authorization", "")))
        fields |= {name.removeprefix("X-Amz-"): value for name, value in request.query.items() if name.startswith("X-Amz-")}
        if "Credential" not in fields:
            return None
        name, scope = fields["Credential"].split("/", 1)
        front, stamp = self.server, fields.get("Date") or request.headers["x-amz-date"]
        if abs(front.faults.skew) > 900:
            return 403, "RequestTimeTooSkewed", "The difference between the request time and the current time is too large."
        if front.faults.region not in (None, scope.split("/")[1]):
            return 400, "AuthorizationHeaderMalformed", "The authorization header is malformed; the region is wrong"
        if name not in front.sessions:
            return None
        token = fields.get("Security-Token") or request.headers.get("x-amz-security-token")
        expected = signature(f"s3secret{name}", scope, stamp, request, fields["SignedHeaders"])
        if (token, fields["Signature"]) != (f"s3secret/{name}+=", expected):
            return 403, "SignatureDoesNotMatch", "The request signature we calculated does not match the signature you provided."
        if not front.sessions[name]:
            return 400, "ExpiredToken", "The provided token has expired."
        request.query = {name: value for name, value in request.query.items() if not name.startswith("X-Amz-")}
        request.headers.pop("x-amz-security-token", None)
        request.headers |= {"x-amz-date": stamp, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        names = ";".join(sorted(name for name in request.headers if name == "host" or name.startswith("x-amz-")))
        signed = signature(front.role_key[1], scope, stamp, request, names)
        request.headers["authorization"] = f"{ALGORITHM} Credential={front.role_key[0]}/{scope},SignedHeaders={names},Signature={signed}"
        return None

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        headers = {name.lower(): value for name, value in self.headers.items()}
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        request = Request(self.command, unquote(url.path[1:]), query, headers, self.client_address[0])
        self.server.log.append(request)
        if refusal := self.server.faults.before(request) or self.server.throttle() or self.check(request):
            request.is_refused = True
            return self.refuse(refusal)
        store = http.client.HTTPConnection(self.server.store, timeout=60)
        try:
            store.request(self.command, f"{url.path}?{canonical(request.query)}", headers=request.headers)
            self.relay(request, store.getresponse())
        except ConnectionError:
            self.close_connection = True
        finally:
            store.close()
        return None

    do_HEAD = do_GET  # noqa: N815

    def relay(self, request: Request, response: http.client.HTTPResponse) -> None:
        fields = {name.lower(): value for name, value in response.getheaders()
                  if name.lower() not in ("date", "server", "transfer-encoding")}
        block = response.read(1 << 20 if "content-length" in fields else None)
        fields.setdefault("content-length", str(len(block)))
        block = self.server.faults.after(request, fields, block)
        self.send_response(response.status)
        for field in fields.items():
            self.send_header(*field)
        self.end_headers()
        while block:
            if response.status < 300 and "list-type" not in request.query:
                request.sent += len(block)
            self.wfile.write(block)
            block = response.read(1 << 20)


class BucketFront(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, address: tuple[str, int], store: str, role_key: tuple[str, str], context: ssl.SSLContext | None = None) -> None:
        """`role_key` is the store's key whose permissions every role has."""
        super().__init__(address, Handler)
        if context:
            self.socket = context.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.store, self.role_key = store, role_key
        self.counter = itertools.count()
        # The time until which the accepted requests have used up the rate.
        self.lock, self.used_until = threading.Lock(), 0.0
        self.reset()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def reset(self) -> None:
        self.faults = Faults()
        self.log: list[Request] = []
        # Whether each temporary key is still valid.
        self.sessions: dict[str, bool] = {}
        self.trusts: Callable[[str, str], bool] = lambda _role, _token: False

    def throttle(self) -> Refusal | None:
        if rate := self.faults.rate:
            with self.lock:
                now = time.monotonic()
                if self.used_until > now + 1:
                    return SLOW_DOWN
                self.used_until = max(self.used_until, now) + 1 / rate
        return None

    def expire_sessions(self) -> None:
        self.sessions = dict.fromkeys(self.sessions, False)

    def sent(self, client: str | None = None) -> int:
        """The bytes of objects so far."""
        return sum(request.sent for request in self.log if client in (None, request.client))

    def handle_error(self, *_: Any) -> None:
        """Clients may hang up."""

    def close(self) -> None:
        self.shutdown()
        self.server_close()
