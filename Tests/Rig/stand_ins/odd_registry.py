"""A registry whose repository names say how it misbehaves. Every blob is the same 1,000,000 bytes.

odd_registry.py PORT
"""

import hashlib
import http.server
import json
import socket
import struct
import sys
import threading
import time
from urllib.parse import ParseResult, parse_qs, urlparse

port = int(sys.argv[1])
SIZE = 1000000
# The pattern repeats after 64 KiB.
BODY = (bytes((i * 7 + (i >> 8)) & 255 for i in range(1 << 16)) * 16)[:SIZE]
lock = threading.Lock()
seen = {}
state = {"token": 1, "sign": 1, "realm": 1, "cdn": 1}


def times(key: object) -> int:
    with lock:
        seen[key] = seen.get(key, 0) + 1
        return seen[key]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def send(self, status: int, headers: list[tuple[str, str]], body: bytes = b"", length: bool = True) -> None:
        self.send_response(status)
        if length and not any(k == "Content-Length" for k, _ in headers):
            self.send_header("Content-Length", str(len(body)))
        for k, v in headers:
            self.send_header(k, v)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def range(self) -> tuple[int, int] | None:
        r = self.headers.get("Range")
        if not r:
            return None
        first, last = r[6:].split("-")
        return int(first), min(int(last), SIZE - 1)

    def part(
        self, first: int, last: int, said: str | None = None, headers: list[tuple[str, str]] | None = None, body: bytes | None = None
    ) -> None:
        if headers is None:
            headers = []
        said = said or f"bytes {first}-{last}/{SIZE}"
        self.send(206, [("Content-Range", said)] + headers, BODY[first : last + 1] if body is None else body)

    def hang_up(self, reset: bool) -> None:
        self.wfile.flush()
        if reset:
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close_connection = True
        self.connection.shutdown(socket.SHUT_WR) if not reset else self.connection.close()

    def cut(self, first: int, last: int, count: int, reset: bool) -> None:
        self.send_response(206)
        self.send_header("Content-Range", f"bytes {first}-{last}/{SIZE}")
        self.send_header("Content-Length", str(last - first + 1))
        self.end_headers()
        self.wfile.write(BODY[first : first + count])
        if reset:
            self.wfile.flush()
            time.sleep(0.05)
        self.hang_up(reset)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        self.do_GET()

    def do_POST(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        length = int(self.headers.get("Content-Length", "0"))
        self.rfile.read(length)
        auth = self.headers.get("Authorization")
        print(self.command, self.path, self.headers.get("Range", "-"), auth or "-", flush=True)
        url = urlparse(self.path)
        query = parse_qs(url.query)
        if url.path == "/bump":
            state[query["what"][0]] += 1
            return self.send(200, [])
        if url.path == "/token":
            time.sleep(0.2)
            answer = {"token": f"t{state['token']}", "expires_in": 3600}
            return self.send(200, [], json.dumps(answer).encode())
        if url.path == "/cdn/moving":
            return self.part(*self.range()) if state["cdn"] == 1 else self.send(503, [])
        if url.path.startswith("/cdn/"):
            if auth:
                return self.send(400, [])
            if query.get("sign") != [f"{state['sign']}"]:
                return self.send(403, [])
            r = self.range()
            return self.part(*r) if r else self.send(200, [], BODY)
        parts = url.path.split("/")
        mode = parts[2] if len(parts) > 2 else ""
        if mode.startswith("bearer"):
            if auth != f"Bearer t{state['token']}" or mode == "bearer-never":
                server = 1 if mode == "bearer-moved" and state["realm"] == 1 else port
                realm = f'Bearer realm="http://127.0.0.1:{server}/token",service="s"'
                return self.send(401, [("WWW-Authenticate", realm)], b"{}")
            mode = "ok"
        if "manifests" in parts:
            return self.manifest(mode)
        if "uploads" in parts:
            return self.upload(mode, query)
        self.blob(mode, url)

    def blob(self, mode: str, url: ParseResult) -> None:
        r = self.range()
        first, last = r if r else (0, SIZE - 1)
        if mode == "ok":
            return self.part(first, last) if r else self.send(200, [], BODY)
        if mode == "once":
            # One answer per connection, and then silence.
            self.used = getattr(self, "used", 0) + 1
            time.sleep(0.1)
            return self.part(first, last) if self.used == 1 else time.sleep(5)
        if mode == "ignore":
            return self.send(200, [], BODY)
        if mode == "shifted":
            return self.part(first, last, f"bytes {first + 1}-{last + 1}/{SIZE}")
        if mode == "no-content-range":
            return self.send(206, [], BODY[first : last + 1])
        if mode == "contradictory":
            return self.part(first, last, headers=[("Content-Length", "17")])
        if mode == "total":
            return self.part(first, last, f"bytes {first}-{last}/{SIZE + 1}")
        if mode == "multipart":
            kind = [("Content-Type", "multipart/byteranges; boundary=b")]
            return self.send(206, kind, b"--b\r\n\r\nx\r\n--b--")
        if mode == "416":
            return self.send(416, [("Content-Length", str(SIZE)), ("Content-Range", f"bytes */{SIZE}")])
        if mode == "pieces":
            return self.part(first, min(last, first + 99999))
        if mode == "halves":
            return self.cut(first, last, max(100000, (last - first + 1) // 2), False)
        if mode == "reset":
            return self.cut(first, last, 60000, True) if times("reset") <= 3 else self.part(first, last)
        if mode == "reset-at-once":
            return self.cut(first, last, 0, False)
        if mode == "no-length":
            self.send_response(206)
            self.send_header("Content-Range", f"bytes {first}-{last}/{SIZE}")
            self.send_header("Connection", "close")
            self.end_headers()
            self.close_connection = True
            self.wfile.write(BODY[first : last + 1] + b"more than asked for")
            return
        if mode == "endless":
            self.send_response(206 if r else 200)
            if r:
                self.send_header("Content-Range", f"bytes {first}-{last}/{SIZE}")
            self.send_header("Connection", "close")
            self.end_headers()
            self.close_connection = True
            try:
                self.wfile.write(BODY[first : last + 1])
                for _ in range(4000):
                    self.wfile.write(b"z" * 65536)
            except OSError:
                pass
            return
        if mode == "no-length-short":
            self.send_response(206)
            self.send_header("Content-Range", f"bytes {first}-{last}/{SIZE}")
            self.send_header("Connection", "close")
            self.end_headers()
            self.close_connection = True
            self.wfile.write(BODY[first : first + min(70000, last - first + 1)])
            return
        if mode == "trickle":
            self.send_response(206)
            self.send_header("Content-Range", f"bytes {first}-{last}/{SIZE}")
            self.send_header("Content-Length", str(last - first + 1))
            self.end_headers()
            try:
                for i in range(first, last + 1):
                    self.wfile.write(BODY[i : i + 1])
                    time.sleep(0.05)
            except OSError:
                pass
            return
        if mode == "wrong-bytes":
            return self.send(200, [], BODY[:-1] + b"!")
        if mode == "503-twice":
            return self.send(503, []) if times("503") <= 2 else self.part(first, last)
        if mode == "503":
            return self.send(503, [("Retry-After", "0")])
        if mode == "503-others":
            return self.part(first, last) if hashlib.sha256(BODY).hexdigest() in self.path else self.send(503, [])
        if mode == "mute":
            return time.sleep(5)
        if mode == "429-once":
            return self.send(429, [("Retry-After", "1")]) if times("429") <= 1 else self.part(first, last)
        if mode == "429-absurd":
            return self.send(429, [("Retry-After", "99999999999999999999")])
        if mode == "loop":
            return self.send(307, [("Location", self.path)])
        if mode == "chain":
            n = int(url.query or "0")
            if n >= 9:
                return self.part(first, last)
            return self.send(307, [("Location", f"{url.path}?{n + 1}")])
        if mode == "forbidden-address":
            # A client that wrongly follows this reaches only this server.
            return self.send(307, [("Location", f"http://0.0.0.0:{port}/cdn/x")])
        if mode == "no-location":
            return self.send(307, [])
        if mode == "moving":
            if state["cdn"] > 1:
                return self.part(first, last)
            return self.send(307, [("Location", f"http://localhost:{port}/cdn/moving")])
        if mode == "signed":
            return self.send(307, [("Location", f"http://localhost:{port}/cdn/x?sign={state['sign']}")])
        if mode == "signed-stale":
            return self.send(307, [("Location", f"http://localhost:{port}/cdn/x?sign=0")])
        words = {"errors": [{"code": "BLOB_UNKNOWN", "message": "no \x1b[31m such"}]}
        self.send(404, [], json.dumps(words).encode())

    def manifest(self, mode: str) -> None:
        config = {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": "sha256:" + "a" * 64, "size": 1}
        kind = "application/vnd.oci.image.manifest.v1+json"
        good = json.dumps({"schemaVersion": 2, "mediaType": kind, "config": config, "layers": []}).encode()
        kinds = [("Content-Type", kind)]
        if mode == "huge":
            return self.send(200, kinds, b" " * (4 * 1024 * 1024 + 1))
        if mode == "deep":
            return self.send(200, kinds, b"[" * 1000000)
        if mode == "html":
            return self.send(200, [("Content-Type", "text/html")], b"<html>login</html>")
        if mode == "lying-header":
            return self.send(200, kinds + [("Docker-Content-Digest", "sha256:" + "b" * 64)], good)
        if mode == "traversal":
            return self.send(200, kinds + [("Docker-Content-Digest", "sha256:../../x")], good)
        if mode == "wrong-type":
            return self.send(200, [("Content-Type", kind.replace("manifest", "index"))], good)
        if mode == "no-head" and self.command == "HEAD":
            return self.send(405, [])
        if mode in ("untyped", "no-head"):
            return self.send(200, [("Content-Type", "application/octet-stream")], good)
        self.send(404, [])

    def upload(self, mode: str, query: dict[str, list[str]]) -> None:
        if self.command == "PUT":
            return self.send(201, []) if "digest" in query else self.send(400, [])
        where = {
            "foreign": f"http://localhost:{port}/v2/foreign/blobs/uploads/1?s=x",
            "none": None,
            "forbidden-address": f"http://0.0.0.0:{port}/v2/plain/blobs/uploads/1?s=x",
        }.get(mode, f"/v2/{mode}/blobs/uploads/1?s=x")
        self.send(202, [("Location", where)] if where else [])


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128
    daemon_threads = True

    def handle_error(self, *_: object) -> None:
        pass


Server(("127.0.0.1", port), Handler).serve_forever()
