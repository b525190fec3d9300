"""Issues RS256 tokens with an x5c header (distribution's spec/auth/jwt.md): full access for u:p, pull for others.

token_server.py PORT LIFETIME_SECONDS SIGNING_CERTIFICATE SIGNING_KEY [TLS_CERTIFICATE TLS_KEY]
"""

import base64
import http.server
import json
import ssl
import subprocess
import sys
import time
from urllib.parse import parse_qs, urlparse

PORT, LIFETIME, CERTIFICATE, KEY = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3], sys.argv[4]
DER = subprocess.check_output(["openssl", "x509", "-in", CERTIFICATE, "-outform", "DER"])


def encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def token(claims: dict[str, object]) -> str:
    header = {"typ": "JWT", "alg": "RS256", "x5c": [base64.b64encode(DER).decode()]}
    body = encode(json.dumps(header).encode()) + "." + encode(json.dumps(claims).encode())
    return body + "." + encode(subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", KEY], input=body.encode()))


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, status: int, body: bytes = b"") -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        query = parse_qs(urlparse(self.path).query)
        given = self.headers.get("Authorization", "")
        is_known = given == "Basic " + base64.b64encode(b"u:p").decode()
        print("TOKEN", "basic" if is_known else "other" if given else "anonymous", query.get("scope"), flush=True)
        if given and not is_known:
            return self.answer(401)
        access = []
        for scope in query.get("scope", []):
            kind, name, actions = scope.split(":", 2)
            access.append({"type": kind, "name": name, "actions": actions.split(",") if is_known else ["pull"]})
        now = int(time.time())
        claims = {"iss": "chunkd-test", "sub": "u", "aud": query.get("service", [""])[0], "jti": str(time.time()), "access": access}
        times = {"exp": now + LIFETIME, "nbf": now - 5, "iat": now}
        self.answer(200, json.dumps({"token": token({**claims, **times}), "expires_in": LIFETIME}).encode())


server = http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
if len(sys.argv) > 5:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(sys.argv[5], sys.argv[6])
    server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
