"""A private registry whose downloads a test can hold, and another program on the mirror's port."""

import base64
import collections
import contextlib
import http.client
import http.server
import threading

from rig.hub_cluster import HOST, REGISTRY, TIMEOUT
from rig.slow_registry import SAMPLE

PRIVATE = f"{HOST}:5001"
USER, PASSWORD = "tenant", "s3cret"
# What a held download gets of its blob.
BEFORE_HOLD = 1 << 20


class Server(http.server.ThreadingHTTPServer):
    def __init__(self, address, handler):
        super().__init__(address, handler)
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def handle_error(self, *_):
        pass

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def challenge(self):
        self.send_response(401)
        self.send_header("WWW-Authenticate", 'Basic realm="test"')
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_HEAD(self):
        self.do_GET()


class Private(Server):
    """The cluster's registry behind a password."""

    def __init__(self):
        self.holds, self.waiting = {}, collections.Counter()
        super().__init__((HOST, 5001), Forward)

    @contextlib.contextmanager
    def holding(self, digest, after=BEFORE_HOLD):
        """Downloads of a blob stop at an offset."""
        released = threading.Event()
        self.holds[digest] = (after, released)
        try:
            yield
        finally:
            del self.holds[digest]
            released.set()


class Forward(Handler):
    def do_GET(self):
        if self.headers["Authorization"] != "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode():
            return self.challenge()
        with contextlib.closing(http.client.HTTPConnection(REGISTRY, timeout=TIMEOUT)) as upstream:
            headers = {name: self.headers[name] for name in ("Accept", "Range") if self.headers[name]}
            upstream.request(self.command, self.path, headers=headers)
            reply = upstream.getresponse()
            body = reply.read()
        self.send_response(reply.status)
        for name, value in reply.getheaders():
            self.send_header(name, value)
        self.end_headers()
        digest = self.path.partition("?")[0].rpartition("/")[2]
        after, released = self.server.holds.get(digest, (None, None))
        if body and released:
            offset = int(reply.getheader("Content-Range", "bytes 0-").split()[1].partition("-")[0])
            count = max(0, after - offset)
            self.wfile.write(body[:count])
            body = body[count:]
        if body and released:
            # A layer's sample is read beside the config, before any download of the layer.
            is_sample = "Range" in headers and len(body) == SAMPLE
            self.server.waiting[digest] += not is_sample
            released.wait()
        return self.wfile.write(body)


class Squatter(Server):
    """Never responds while `is_silent`, and otherwise asks for credentials."""

    def __init__(self, port):
        self.is_silent, self.requests, self.closed = True, [], threading.Event()
        super().__init__(("127.0.0.1", port), Squat)

    def __exit__(self, *_):
        self.closed.set()
        super().__exit__()


class Squat(Handler):
    def do_GET(self):
        self.server.requests.append(self.headers["Authorization"])
        if self.server.is_silent:
            self.server.closed.wait()
        else:
            self.challenge()
