"""Forwards GET requests to a registry, and corrupts the end of the first large range. It then prints `corrupted`.

corrupting_proxy.py PORT REGISTRY
"""

import http.server
import sys
import threading
import urllib.error
import urllib.request

once = threading.Lock()


class Proxy(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        request = urllib.request.Request(f"http://{sys.argv[2]}{self.path}", headers=dict(self.headers))
        try:
            answer = urllib.request.urlopen(request)
        except urllib.error.HTTPError as error:
            answer = error
        body = answer.read()
        if answer.status == 206 and len(body) > 100_000 and once.acquire(blocking=False):
            body = body[:-70_000] + bytes(70_000)
            print("corrupted")
        self.send_response(answer.status)
        for name, value in answer.headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Proxy).serve_forever()
