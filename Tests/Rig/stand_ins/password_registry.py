"""Serves every blob to clients that know the password in a file, and logs whether each request had it.

password_registry.py PORT PASSWORD_FILE
"""

import base64
import http.server
import sys
from pathlib import Path


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        given = self.headers.get("Authorization")
        password = Path(sys.argv[2]).read_text().strip()
        good = given == "Basic " + base64.b64encode(("u:" + password).encode()).decode()
        print("LOGIN", "good" if good else "bad" if given else "none", flush=True)
        self.send_response(206 if good else 401)
        if good:
            self.send_header("Content-Range", "bytes 0-3/4")
        else:
            self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Content-Length", "4" if good else "0")
        self.end_headers()
        if good:
            self.wfile.write(b"good")


class Server(http.server.ThreadingHTTPServer):
    daemon_threads = True

    def handle_error(self, *_: object) -> None:
        pass


Server(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
