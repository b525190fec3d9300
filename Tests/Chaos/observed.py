"""A node whose counters are followed across the restarts of its processes."""

import contextlib
import http.client
import json
import re
import socket
from typing import Any

import rig


class ObservedNode(rig.Node):
    """A subclass provides the paths and the processes."""

    def __init__(self) -> None:
        self.engine = "unknown"
        self.crashes = 0
        # chunkgate's counts end with it.
        self.had_gap = self.had_own_events = False
        self.peer_bytes = self.last_peer_bytes = 0

    def call(self, method: str, route: str, request: object = None) -> Any:
        """Uses the control API directly, which takes less processor time than chunkctl."""
        try:
            with contextlib.closing(http.client.HTTPConnection("chunkd")) as connection:
                connection.sock = socket.socket(socket.AF_UNIX)
                connection.sock.settimeout(30)
                connection.sock.connect(f"{self.sockets}/control.sock")
                connection.request(method, route, None if request is None else json.dumps(request), {"Content-Type": "application/json"})
                reply = connection.getresponse()
                body = reply.read()
        except (OSError, http.client.HTTPException) as error:
            raise rig.Failed(f"{route}: {error!r}") from None
        if reply.status != 200:
            raise rig.Failed(f"{route}: status {reply.status}: {body!r}")
        return json.loads(body)

    def stat(self) -> Any:
        seen = self.call("GET", "/v1/stat")
        integrity = seen["integrity"]
        self.engine = seen["reads"].get("engine") or self.engine
        self.had_gap |= integrity["integrityGap"] or integrity["integrityGaps"] > 0
        self.had_own_events |= integrity["selfEvents"] > 0
        # A lower bound: the count starts again with each chunkd.
        received = seen.get("traffic", {}).get("peerBytes", 0)
        self.peer_bytes += max(0, received - self.last_peer_bytes)
        self.last_peer_bytes = received
        return seen

    def observe(self) -> None:
        """Reads the counters, if chunkd answers."""
        with contextlib.suppress(rig.Failed):
            self.stat()

    def has_hydrated(self) -> bool:
        """Whether the running chunkd has hydrated anything."""
        with contextlib.suppress(rig.Failed):
            return bool(re.search(r"^chunkd_hydrated_bytes_total [1-9]", self.metrics(), re.MULTILINE))
        return False

    def has_verified(self, manifest: str) -> bool:
        """Whether chunkgate has all of this image, and has checked its layers."""
        with contextlib.suppress(rig.Failed):
            return any(image["manifestDigest"] == manifest and all(blob["graduated"] for blob in image["blobs"])
                       for image in self.call("GET", "/v1/images")["images"])
        return False

    def metrics(self) -> str:
        raise NotImplementedError

    def count_crashes(self) -> int:
        return self.crashes

    def health(self) -> dict[str, int]:
        """Counts for a `Tally`."""
        return {"gaps": int(self.had_gap), "own events": int(self.had_own_events), "crashes": self.count_crashes(),
                "peer bytes": self.peer_bytes}
