"""A registry that rejects requests for manifests with 429 and a delay of 30 seconds. Its layers have two bytes.

limited_registry.py PORT
"""

import http.server
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        print(self.path, flush=True)
        if "/manifests/" in self.path:
            self.send_response(429)
            self.send_header("Retry-After", "30")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        self.send_response(206)
        self.send_header("Content-Range", "bytes 0-0/2")
        self.send_header("Content-Length", "1")
        self.end_headers()
        self.wfile.write(b"\x1f" if "/ordinary/" in self.path else b"\0")


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
