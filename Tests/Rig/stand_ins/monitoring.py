"""Stand-ins for an agent in a cluster of 1,000 nodes, and for the Kubernetes API server."""
import contextlib
import http.server
import json
import random
import socketserver
import threading
from collections.abc import Iterator
from typing import Any

MARKUP = '"><img src=x onerror=alert(1)><script>alert(2)</script>'
HOSTILE = MARKUP + "\u202e\x1b[2J" + "W" * 80
NOW = 1_800_000_000


class JSONHandler(http.server.BaseHTTPRequestHandler):
    """Answers from the server's `objects`, by path. PATCH replaces an object."""

    def do_GET(self) -> None:
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        objects = self.server.objects
        if self.command == "PATCH":
            objects[self.path] = json.loads(request)
        found = objects.get(self.path)
        body = json.dumps(found or {"error": {"code": "notFound", "message": "no such route", "hint": ""}}).encode()
        with contextlib.suppress(ConnectionError):
            self.send_response(200 if found else 404)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    do_POST = do_PATCH = do_GET

    def log_message(self, *_: Any) -> None:
        pass


@contextlib.contextmanager
def serving(server: socketserver.BaseServer, objects: dict[str, Any]) -> Iterator[None]:
    server.objects = objects
    threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
    with server:
        try:
            yield
        finally:
            server.shutdown()


def api_server_objects() -> dict[str, Any]:
    user = {"username": "system:serviceaccount:chunkd:agent", "extra": {"authentication.kubernetes.io/node-name": ["node-4"]}}
    return {
        "/api/v1/namespaces/chunkd/secrets/ca": {"metadata": {"resourceVersion": "1"}},
        "/api/v1/namespaces/chunkd/configmaps/ca": {"metadata": {"resourceVersion": "1"}},
        "/apis/authentication.k8s.io/v1/tokenreviews": {"status": {"authenticated": True, "audiences": ["chunkd-issuer"], "user": user}},
    }


def counters(scale: int) -> dict[str, Any]:
    traffic = {"registryBytes": scale << 17, "peerBytes": scale << 21, "storeBytes": scale << 15, "neverNeededBytes": scale << 22}
    return {"traffic": traffic, "blockedReaders": 0, "failedReads": 0, "fetchErrors": 0, "cacheBytes": scale << 22, "freeBytes": 1 << 40}


def large_cluster() -> dict[str, Any]:
    generator = random.Random(1)
    zones = [HOSTILE, "", "__proto__"] + [f"region-{n}" for n in range(9)]
    nodes = [{"name": f"node-{n}", "zone": zones[n % 12], "version": "0.2.0", "uptimeSeconds": 60, "problems": [], "unlistedImages": 0,
              "counters": counters(n), "topPeers": [{"node": f"node-{n // 2}", "bytes": n << 20}]} for n in range(999)]
    nodes[500].update(name=HOSTILE, version=HOSTILE, problems=["gate_unavailable"], topPeers=[{"node": HOSTILE, "bytes": 1}])
    images = [{"id": f"{n:064x}", "manifestDigest": f"sha256:{n:064x}", "references": [f"registry.example/app-{n}:1" if n else HOSTILE],
               "rawBytes": 1 << 30, "nodeCount": 999, "completeCount": 900,
               "nodes": [{"node": node["name"], "residentBytes": 1 << 28} for node in nodes[500:510]]} for n in range(200)]
    images[-1].update(manifestDigest=None, references=[])
    return {
        "node": "node-1", "ageSeconds": 0, "totals": counters(sum(range(999))), "nodes": nodes, "images": images,
        "unanswered": [{"name": "node-999", "zone": "", "version": "0.5.0", "reason": "timeout"}],
        "zones": [],
        "zoneTraffic": [{"from": a, "to": b, "bytes": (70 if a == b else 1) << 30} for a in zones for b in zones],
        "history": [{"unixSeconds": NOW + 10 * n, "registryBytes": generator.randrange(1 << 29), "storeBytes": 0,
                     "peerBytes": generator.randrange(1 << 31, 1 << 33)} for n in range(180)],
        "preheat": [{"reference": HOSTILE, "listed": True, "nodeCount": 999, "completeCount": 400, "failedCount": 1, "progress": 0.6,
                     "nodes": [{"node": HOSTILE, "state": "failed", "reason": "noSpace", "residentBytes": 0, "rawBytes": 0}]}],
    }


def trace(seconds: int) -> dict[str, Any]:
    """A peer fails after a quarter of the miss, and the registry takes the next half."""
    steps = [("miss", "", 0, 4), ("ask", f"peer/{HOSTILE}", 0, 1), ("ask", "registry/registry.example", 1, 3), ("fill", "", 3, 4)]
    return {"traceId": f"{seconds:032x}", "dropped": 0, "spans": [
        {"spanId": f"{n + 1:016x}", "name": name, "isError": n == 1, "result": "timeout" if n == 1 else "ok",
         "startUnixNanoseconds": str((4 * NOW + start * seconds) * 250_000_000),
         "endUnixNanoseconds": str((4 * NOW + end * seconds) * 250_000_000),
         "attributes": {"chunkd.source": source, "chunkd.chunk": seconds, "chunkd.image.repository": HOSTILE}}
        for n, (name, source, start, end) in enumerate(steps)]}


def agent_objects() -> dict[str, Any]:
    download = {"reference": "hf://org/model", "manifestDigest": f"sha256:{1:064x}", "doneBytes": 1 << 30, "totalBytes": 4 << 30,
                "source": "peers", "isRetrying": True, "lastError": HOSTILE}
    return {
        "/v1/version": {"version": "0.2.0", "gateProtocol": 1, "gateConnected": True},
        "/v1/cluster": large_cluster(),
        "/v1/residency": {"downloads": [download],
                          "images": [{"manifestDigest": f"sha256:{0:064x}", "references": [HOSTILE], "chunks": 1024,
                                      "residentChunks": 384, "cells": [100] * 128 + [50] * 128 + [0] * 256}]},
        "/v1/faults": {"isCut": True, "blocked": [{"pid": 7, "command": HOSTILE, "image": HOSTILE, "source": HOSTILE, "chunk": 0,
                                                   "blockedSeconds": 2, "step": "backingOff", "attempts": 2, "asked": []}]},
        "/v1/events": {"last": 1, "missed": 0, "events": [
            {"number": 1, "unixSeconds": NOW, "kind": "mountFailed", "subject": HOSTILE, "detail": HOSTILE, "count": 2}]},
        "/v1/spans": {"node": "node-1", "version": "0.2.0", "isCut": False, "traces": [trace(2), trace(1)]},
    }
