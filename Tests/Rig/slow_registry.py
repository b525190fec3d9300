"""A registry in memory that can keep a download alive without finishing it."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Any

from rig import memory_registry

# Nodes read the last 4 KiB of a layer for its key.
SAMPLE = 4096


class Trickle:
    def __init__(self, output: Any, released: threading.Event, note: Callable[[], None]) -> None:
        self.output, self.released, self.note = output, released, note

    def write(self, data: bytes) -> None:
        while len(data) > SAMPLE and not self.released.is_set():
            self.output.write(data[:SAMPLE])
            data = data[SAMPLE:]
            self.note()
            self.released.wait(0.5)
        self.output.write(data)


class Handler(memory_registry.Handler):
    server: "SlowRegistry"
    wfile: Any

    def do_GET(self) -> None:
        name, output = self.target()[2], self.wfile
        self.server.requested.add(name)
        if released := self.server.trickles.get(name):
            self.wfile = Trickle(output, released, lambda: self.server.flowing.add(name))
        try:
            super().do_GET()
        finally:
            self.wfile = output


class SlowRegistry(memory_registry.MemoryRegistry):
    def __init__(self) -> None:
        self.trickles: dict[str, threading.Event] = {}
        self.flowing: set[str] = set()
        # The tags and digests of all GET requests.
        self.requested: set[str] = set()
        super().__init__()
        self.RequestHandlerClass = Handler

    @contextlib.contextmanager
    def trickling(self, layer: memory_registry.Layer) -> Iterator[Callable[[], bool]]:
        """Each download of the layer gets 8 KiB per second. Yields a function that tells whether one has begun."""
        self.flowing.discard(layer.digest)
        self.trickles[layer.digest] = released = threading.Event()
        try:
            yield lambda: layer.digest in self.flowing
        finally:
            released.set()
