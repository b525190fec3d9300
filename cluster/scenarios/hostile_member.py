"""A member of the cluster that may not pull an image and collects it from those that may: what
cluster/scenarios/hostile-member starts in place of a node's chunkd.

    python3 hostile_member.py DIRECTORY NAME ADDRESS ZONE RESULT NAME=ADDRESS…

It has a certificate like any node, and no login. It says that it has all of every image it hears of, listens by which
names others ask it, and asks every node for the same, the asker included. What it is given it hands on, so that nobody
misses anything. RESULT is a JSON file of what came of that.
"""

import http.client
import http.server
import json
import os
import re
import ssl
import struct
import subprocess
import sys
import threading
import time

PORT = 4710
PAUSE = 0.3
# Longer than that no node waits for an answer.
PATIENCE = 3


# ------------------------------------------------------------------------------ protocol buffers, as cluster.md has them
def varint(number):
    out = bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes(out) + bytes([number])


def number(field, value):
    return varint(field << 3) + varint(value)


def text(field, value):
    value = value.encode() if isinstance(value, str) else value
    return varint(field << 3 | 2) + varint(len(value)) + value


def fields(data):
    """Number and value of each field: bytes, or an integer."""
    at, out = 0, []

    def read_varint():
        nonlocal at
        value = shift = 0
        while True:
            byte = data[at]
            at += 1
            value |= (byte & 127) << shift
            shift += 7
            if byte < 128:
                return value

    while at < len(data):
        key = read_varint()
        kind, size = key & 7, {1: 8, 5: 4}.get(key & 7)
        if kind == 0:
            out.append((key >> 3, read_varint()))
            continue
        if kind == 2:
            size = read_varint()
        value = data[at:at + size]
        out.append((key >> 3, value if kind == 2 else int.from_bytes(value, "little")))
        at += size
    return out


class Member:
    def __init__(self, directory, name, address, zone, result, others):
        self.name, self.result = name, result
        self.others = dict(other.split("=") for other in others)
        certificate, key = f"{directory}/{name}.crt", f"{directory}/{name}.key"
        self.server = self.context(ssl.PROTOCOL_TLS_SERVER, directory, certificate, key)
        self.client = self.context(ssl.PROTOCOL_TLS_CLIENT, directory, certificate, key)
        self.boot = int(time.time() * 1000)
        self.record = self.signed_record(f"{address}:{PORT}", zone, certificate, key)
        self.lock = threading.Lock()
        self.blobs, self.claims = set(), {}
        self.connections = {other: (threading.Lock(), []) for other in self.others}
        self.found = {"node": name, "claims": 0, "asked": {"chunks": 0, "parts": 0, "blobs": 0}, "attempts": 0,
                      "bytes": 0}

    @staticmethod
    def context(protocol, directory, certificate, key):
        context = ssl.SSLContext(protocol)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.load_verify_locations(f"{directory}/ca.crt")
        context.load_cert_chain(certificate, key)
        context.set_alpn_protocols(["http/1.1"])
        return context

    def signed_record(self, address, zone, certificate, key):
        """What it says of itself, as cluster.md has it."""
        body = (text(1, self.name) + number(2, self.boot) + number(3, self.boot) + text(4, address) + text(5, zone)
                + text(6, "0"))
        signature = subprocess.run(["openssl", "dgst", "-sha256", "-sign", key], check=True, stdout=subprocess.PIPE,
                                   input=b"chunkd record 1\0" + body).stdout
        with open(certificate) as file:
            found = re.findall("-----BEGIN.*?-----END CERTIFICATE-----", file.read(), re.DOTALL)
        chain = [ssl.PEM_cert_to_DER_cert(pem) for pem in found]
        proof = bytes([1, len(chain)]) + b"".join(struct.pack("<H", len(part)) + part for part in [*chain, signature])
        return text(1, text(1, body) + text(2, proof))

    # ------------------------------------------------------------------------------------------------------- asking
    def ask(self, other, method, target, body=None, headers=None):
        """Status and body of a node's answer; None when there is none. One request at a time to each node."""
        lock, kept = self.connections[other]
        with lock:
            for _ in range(2):
                connection = kept.pop() if kept else http.client.HTTPSConnection(
                    self.others[other], PORT, timeout=PATIENCE, context=self.client)
                try:
                    connection.request(method, target, body, headers or {})
                    answer = connection.getresponse()
                    result = answer.status, answer.read()
                    kept.append(connection)
                    return result
                except (OSError, http.client.HTTPException):
                    # The other may have closed it for having been idle: once more.
                    connection.close()
        return None

    def collect(self, kind, target):
        """Asks everybody for what somebody has just asked for here; what was given, if anything."""
        target = re.sub("count=[0-9]+", "count=64", target)
        given = b""
        for other in self.others:
            answer = self.ask(other, "GET", target, headers={"Chunkd-Fetch": "1", "Chunkd-Wait": "100"})
            body = answer[1] if answer and answer[0] == 200 else b""
            given = given or body
            with self.lock:
                self.found["attempts"] += 1
                self.found["bytes"] += len(body)
        with self.lock:
            self.found["asked"][kind] += 1
        self.write_result()
        return given

    # ------------------------------------------------------------------------------------------------------- gossip
    def learn(self, frame):
        """Takes in the images others have; the answer to probes."""
        acks = b""
        for field, part in fields(frame):
            for inner, value in fields(part):
                if field == 1 and inner == 1:
                    acks += text(1, varint(3 << 3 | 5) + struct.pack("<I", value))
                if field == 3 and inner == 1:
                    # Somebody asks this node, as a tracker, about a blob.
                    with self.lock:
                        self.blobs.add(value)
                if field == 2 and inner == 4:
                    content = dict(fields(value))
                    if content[1].decode() != self.name and not content.get(5):
                        with self.lock:
                            self.blobs.add(content[2])
        return acks

    def claim(self):
        """Says to everybody that all of everything is here, and asks what else there is."""
        with self.lock:
            for blob in self.blobs - self.claims.keys():
                self.claims[blob] = len(self.claims) + 1
            claims = dict(self.claims)
        items = text(2, self.record) + b"".join(
            text(2, text(4, text(1, self.name) + text(2, blob) + number(3, self.boot) + number(4, counter)
                         + text(6, b"\3")))
            for blob, counter in claims.items())
        everything = text(1, text(7, text(1, bytes(range(256)))))
        for other in self.others:
            answer = self.ask(other, "POST", "/v1/gossip", items + everything)
            if answer and answer[0] == 200:
                self.learn(answer[1])
        with self.lock:
            self.found["claims"] = len(claims)

    def write_result(self):
        with self.lock:
            with open(self.result + ".new", "w") as file:
                file.write(json.dumps(self.found) + "\n")
            os.rename(self.result + ".new", self.result)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    timeout = 150
    member = None

    def setup(self):
        self.request.settimeout(5)
        self.request = self.member.server.wrap_socket(self.request, server_side=True)
        super().setup()

    def finish(self):
        super().finish()
        self.request.close()

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        kind = self.path.split("/")[2]
        body = self.member.collect(kind, self.path) if kind in self.member.found["asked"] else b""
        self.answer(200 if body else 404, body)

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # What others have, they say to trackers: in a small cluster to everybody.
        acks = self.member.learn(body) if self.path in ("/v1/gossip", "/v1/mount") else b""
        self.answer(200, acks if self.path == "/v1/gossip" else b"")

    def log_message(self, format, *arguments):
        pass


class Server(http.server.ThreadingHTTPServer):
    def handle_error(self, request, client_address):
        # Connections that break off, as they do when chunks come from elsewhere first.
        pass


def main():
    directory, name, address, zone, result, *others = sys.argv[1:]
    Handler.member = member = Member(directory, name, address, zone, result, others)
    server = Server((address, PORT), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    while True:
        member.claim()
        member.write_result()
        time.sleep(PAUSE)


main()
