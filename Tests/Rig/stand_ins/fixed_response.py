"""Answers every GET and HEAD with one status and headers, and logs its path.

fixed_response.py PORT STATUS [HEADER...]
"""

import http.server
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        print(self.path, flush=True)
        self.send_response(int(sys.argv[2]))
        for header in sys.argv[3:]:
            self.send_header(*header.split(": ", 1))
        self.end_headers()

    do_HEAD = do_GET


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler).serve_forever()
