"""A registry that answers requests for manifests with the status that is the repository's name, or closes the connection for 0.
Its layers begin like gzip.

failing_registry.py PORT
"""

import http.server
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        print(self.path, flush=True)
        if "/manifests/" in self.path:
            status = int(self.path.split("/v2/")[1].split("/")[0])
            if status:
                self.send_response(status)
                self.send_header("Content-Length", "0")
                self.end_headers()
            return
        self.send_response(206)
        self.send_header("Content-Range", "bytes 0-0/2")
        self.send_header("Content-Length", "1")
        self.end_headers()
        self.wfile.write(b"\x1f")


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
