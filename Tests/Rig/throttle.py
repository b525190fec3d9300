"""Throttles a server on loopback, so that an image stays incomplete with the default settings."""

import contextlib
import socket
import socketserver
import threading
import time

BLOCK = 16384


class Throttle(socketserver.ThreadingTCPServer):
    """A TCP proxy to a port of 127.0.0.1. Give nodes `host` as their registry.

    `rate` is in bytes per second for the responses of each connection, so a reader's request does not queue behind hydration.
    It may be changed at any time: None is unlimited, and 0 holds all responses.
    """

    daemon_threads = allow_reuse_address = True
    request_queue_size = 1024

    def __init__(self, target: int, rate: int | None = None, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Connection)
        self.target, self.rate = target, rate
        self.port = self.server_address[1]
        self.host = f"127.0.0.1:{self.port}"
        threading.Thread(target=self.serve_forever, args=[0.05], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.rate = None
        self.shutdown()
        self.server_close()


class Connection(socketserver.BaseRequestHandler):
    server: Throttle

    def handle(self) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.target)) as upstream:
            threading.Thread(target=self.copy, args=[self.request, upstream, False], daemon=True).start()
            self.copy(upstream, self.request, True)

    def copy(self, source: socket.socket, sink: socket.socket, is_limited: bool) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while block := source.recv(BLOCK if self.server.rate is not None else 1 << 20):
                while is_limited and self.server.rate == 0:
                    time.sleep(0.02)
                sink.sendall(block)
                if is_limited and (rate := self.server.rate):
                    time.sleep(len(block) / rate)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_WR)
