"""Forwards GET and HEAD requests to a registry over TLS, and holds back the body of one blob.

holding_front.py ADDRESS:PORT REGISTRY PKI DIGEST FILE

The body waits while FILE exists, and each such request prints `holding`. PKI has ca.crt, server.crt and server.key.
"""

import contextlib
import http.client
import http.server
import os
import shutil
import ssl
import sys
import time

listen, registry, pki, digest, barrier = sys.argv[1:]


class Front(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        upstream = http.client.HTTPSConnection(registry, context=ssl.create_default_context(cafile=f"{pki}/ca.crt"))
        with contextlib.closing(upstream), contextlib.suppress(OSError):
            upstream.putrequest(self.command, self.path, skip_accept_encoding=True)
            for name, value in self.headers.items():
                if name.lower() != "host":
                    upstream.putheader(name, value)
            upstream.endheaders()
            answer = upstream.getresponse()
            self.send_response_only(answer.status)
            for name, value in answer.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            if self.command == "GET" and self.path.endswith(f"/blobs/{digest}") and os.path.exists(barrier):
                print("holding", flush=True)
                while os.path.exists(barrier):
                    time.sleep(0.1)
            shutil.copyfileobj(answer, self.wfile)

    do_HEAD = do_GET


address, _, port = listen.rpartition(":")
server = http.server.ThreadingHTTPServer((address, int(port)), Front)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain(f"{pki}/server.crt", f"{pki}/server.key")
server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
