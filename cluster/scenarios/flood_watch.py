"""What a flood does to a node: KIND SECONDS PID ADDRESS PEER_PORT CONTROL_SOCKET DIRECTORY. One line of JSON.

The directory has the mounted image, and the certificate `watcher`.
"""

import json
import os
import socket
import ssl
import sys
import threading
import time
import urllib.request

KIND, SECONDS, PID, ADDRESS, PEER_PORT, CONTROL, DIRECTORY = sys.argv[1:]
MOUNT = f"{DIRECTORY}/mount"
END = time.monotonic() + float(SECONDS)


def memory():
    with open(f"/proc/{PID}/status") as file:
        return next(int(line.split()[1]) for line in file if line.startswith("VmRSS")) / 1024


def probe():
    # A connection of its own, as the kubelet's.
    with urllib.request.urlopen(f"http://{ADDRESS}:4711/livez", timeout=1) as answer:
        assert answer.read() == b"ok\n"


CONTEXT = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
CONTEXT.check_hostname = False
CONTEXT.load_verify_locations(f"{DIRECTORY}/ca.crt")
CONTEXT.load_cert_chain(f"{DIRECTORY}/watcher.crt", f"{DIRECTORY}/watcher.key")
CONTEXT.set_alpn_protocols(["http/1.1"])
# docs/internals/formats/cluster.md: a frame with the message `ping`.
PING = b"\x0a\x05\x0d\x01\x00\x00\x00"


def ping():
    # A new connection: the one that a node keeps is there already.
    with socket.create_connection((ADDRESS, int(PEER_PORT)), timeout=1) as connection:
        with CONTEXT.wrap_socket(connection) as peer:
            peer.sendall(b"POST /v1/gossip HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % len(PING) + PING)
            assert peer.recv(4096).startswith(b"HTTP/1.1 200 ")


def control():
    with socket.socket(socket.AF_UNIX) as client:
        client.settimeout(5)
        client.connect(CONTROL)
        client.sendall(b"GET /v1/version HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n")
        assert client.recv(4096).startswith(b"HTTP/1.1 200 ")


files = iter(sorted(os.listdir(MOUNT), key=int))


def read():
    with open(f"{MOUNT}/{next(files)}", "rb") as file:
        assert len(file.read()) == 131072


class Watch(threading.Thread):
    """Does something again and again: how often it failed, and how long it took at most."""

    def __init__(self, action, interval):
        super().__init__()
        self.action, self.interval = action, interval
        self.count = self.failed = 0
        self.slowest = 0.0

    def run(self):
        while time.monotonic() < END:
            begun = time.monotonic()
            try:
                self.action()
            except (OSError, AssertionError):
                self.failed += 1
            self.count += 1
            taken = time.monotonic() - begun
            self.slowest = max(self.slowest, taken)
            time.sleep(max(0, self.interval - taken))

    def result(self):
        return {"count": self.count, "failed": self.failed, "slowest_ms": round(self.slowest * 1000)}


before = most = memory()
watches = {"probes": Watch(probe, 0.25), "pings": Watch(ping, 0.5), "control": Watch(control, 0.5),
           "reads": Watch(read, 0.25)}
for watch in watches.values():
    watch.start()
while time.monotonic() < END:
    most = max(most, memory())
    time.sleep(0.05)
for watch in watches.values():
    watch.join()
print(json.dumps({"flood": KIND, "memory_mib": round(most), "memory_before_mib": round(before)}
                 | {name: watch.result() for name, watch in watches.items()}))
