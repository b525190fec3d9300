"""A proxy to a registry. Tag 1 becomes tag 2 after its first reader.

moving_tag.py PORT REGISTRY
"""

import http.server
import sys
import urllib.error
import urllib.request


class Front(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    reads = 0

    def answer(self) -> None:
        path = self.path
        if self.command == "GET" and path.endswith("/manifests/1"):
            Front.reads += 1
            path = path[:-1] + ("1" if Front.reads == 1 else "2")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        request = urllib.request.Request("http://" + sys.argv[2] + path, body or None, self.headers, method=self.command)
        try:
            found = urllib.request.urlopen(request)
        except urllib.error.HTTPError as error:
            found = error
        content = found.read()
        self.send_response(found.status)
        for name, value in found.headers.items():
            if name != "Content-Length" or self.command == "HEAD":
                self.send_header(name, value)
        if self.command != "HEAD":
            self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = answer


http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Front).serve_forever()
