"""Serves DIRECTORY/manifest and one blob under every path, to the passwords in DIRECTORY/rules.

login_registry.py PORT DIRECTORY [CERTIFICATE KEY CLIENT_CA]
"""

import base64
import http.server
import json
import ssl
import sys
from pathlib import Path


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def send(self, status: int, headers: dict[str, str] | None = None, body: bytes = b"") -> None:
        if headers is None:
            headers = {}
        self.send_response(status)
        for k, v in headers.items():
            self.send_header(k, v)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_GET(self) -> None:
        status, realm, *accepted = Path(sys.argv[2], "rules").read_text().split()
        scheme, value = self.headers.get("Authorization", "Bearer none").split()
        password = base64.b64decode(value).decode().split(":")[1] if scheme == "Basic" else value
        client = len(sys.argv) > 3 and bool(self.connection.getpeercert())
        sys.stdout.write("REQUEST {} password={} header={} client={}\n".format(self.path, password, self.headers.get("X-Test"), client))
        if self.path.startswith("/token"):
            if password != "none" and password not in accepted:
                return self.send(401)
            return self.send(200, {}, json.dumps({"token": password}).encode())
        if password not in accepted and not ("manifests" in accepted and "/manifests/" in self.path):
            if password != "none" and status != "401":
                return self.send(int(status))
            challenge = 'Basic realm="test"' if realm == "-" else f'Bearer realm="{realm}"'
            return self.send(401, {"WWW-Authenticate": challenge})
        if "/manifests/" in self.path:
            kind = {"Content-Type": "application/vnd.oci.image.manifest.v1+json"}
            return self.send(200, kind, Path(sys.argv[2], "manifest").read_bytes())
        if self.headers["Range"] == "bytes=0-0":
            return self.send(206, {"Content-Range": "bytes 0-0/4"}, b"g")
        self.send(206, {"Content-Range": "bytes 0-3/4"}, b"good")


class Server(http.server.ThreadingHTTPServer):
    daemon_threads = True

    def handle_error(self, *_: object) -> None:
        pass


server = Server(("127.0.0.1", int(sys.argv[1])), Handler)
if len(sys.argv) > 3:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[3], sys.argv[4])
    context.load_verify_locations(sys.argv[5])
    context.verify_mode = ssl.CERT_OPTIONAL
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
