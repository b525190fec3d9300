"""The load of cluster/scenarios/flood: KIND ADDRESS PEER_PORT DIRECTORY. Goes on until it is ended.

The directory has the certificates: ca.crt, and NAME.crt with NAME.key.
"""

import glob
import os
import socket
import ssl
import struct
import sys
import threading
import time

KIND, ADDRESS, PEER_PORT, DIRECTORY = sys.argv[1:]
METRICS_PORT = 4711
PAGE = b"GET /metrics HTTP/1.1\r\nHost: h\r\n\r\n"
PROBE = b"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n"


def connect(port, buffer=None, source=None):
    """A connection that leaves nothing behind when it closes, so that the ports of this side last."""
    client = socket.socket()
    if source:
        client.bind((source, 0))
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    if buffer:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer)
    client.settimeout(5)
    client.connect((ADDRESS, port))
    return client


def unread():
    client = connect(METRICS_PORT, buffer=4096)
    while True:
        client.sendall(PAGE * 64)


def leaving():
    connect(METRICS_PORT).close()


def strangers():
    connect(int(PEER_PORT)).close()
    time.sleep(0.005)


def ahead():
    client = connect(METRICS_PORT)
    threading.Thread(target=drain, args=(client,), daemon=True).start()
    while True:
        client.sendall(PROBE * 1000)


def drain(client):
    try:
        while client.recv(1 << 16):
            pass
    except OSError:
        pass


def idle():
    clients = []
    while True:
        alive = []
        for client in clients:
            try:
                client.sendall(PROBE)
                client.recv(4096)
                alive.append(client)
            except OSError:
                client.close()
        clients = alive + [connect(METRICS_PORT) for _ in range(125 - len(alive))]
        time.sleep(1)


# Protocol buffers by hand: docs/internals/formats/cluster.md.
def varint(number):
    out = b""
    while number > 127:
        out += bytes([number & 127 | 128])
        number >>= 7
    return out + bytes([number])


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def identity(name):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(f"{DIRECTORY}/ca.crt")
    context.load_cert_chain(f"{DIRECTORY}/{name}.crt", f"{DIRECTORY}/{name}.key")
    context.set_alpn_protocols(["http/1.1"])
    return context


def names(pattern):
    return sorted(os.path.basename(path)[:-4] for path in glob.glob(f"{DIRECTORY}/{pattern}.key"))


def peer(buffer=None):
    return identity(names("node-*")[0]).wrap_socket(connect(int(PEER_PORT), buffer))


def post(frame, call=b"gossip"):
    return b"POST /v1/%s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n" % (call, len(frame)) + frame


def lost():
    raise ConnectionError("closed")


def gossip_unread():
    client = peer(buffer=4096)
    digests = field(1, b"\x29" + os.urandom(8)) * 64
    while True:
        client.sendall(post(digests))
        # A request that comes too early ends the connection.
        time.sleep(0.05)


def gossip_worthless():
    with open(f"{DIRECTORY}/{names('node-*')[0]}.crt") as file:
        leaf = ssl.PEM_cert_to_DER_cert(file.read().split("-----END")[0] + "-----END CERTIFICATE-----\n")
    client = peer()
    while True:
        frame = b""
        while len(frame) < 55_000:
            name = b"no-such-node-" + os.urandom(8).hex().encode()
            body = field(1, name) + field(2, 1) + field(3, 1) + field(4, b"192.0.2.1:4710")
            # A signature of the right form: two numbers in DER.
            signature = b"\x30\x44" + (b"\x02\x20\x01" + os.urandom(31)) * 2
            proof = struct.pack("<BBH", 1, 1, len(leaf)) + leaf + struct.pack("<H", len(signature)) + signature
            frame += field(2, field(1, field(1, body) + field(2, proof)))
        client.sendall(post(frame))
        answer = b""
        while b"\r\n\r\n" not in answer:
            answer += client.recv(1 << 16) or lost()
        if b" 200 " not in answer.split(b"\r\n")[0]:
            # Refused for a while.
            time.sleep(0.01)


def mounting():
    contexts = [identity(name) for name in names("crowd-*")]
    nodes = [threading.Thread(target=mount, args=(contexts[n % len(contexts)], f"10.78.{n // 200}.{n % 200 + 1}"))
             for n in range(THREADS.index(threading.current_thread()), 1000, len(THREADS))]
    for node in nodes:
        node.start()
    for node in nodes:
        node.join()
    time.sleep(5)


def mount(context, source):
    """A node asks its tracker five times within 4.4 s, and keeps the connection as long as it may."""
    client = None
    for pause in (0.1, 0.3, 1, 3, 1):
        try:
            client = client or context.wrap_socket(connect(int(PEER_PORT), source=source))
            client.sendall(post(b"", b"mount"))
            if not client.recv(4096):
                client = None
        except OSError:
            client = None
        time.sleep(pause)


def again(load):
    while True:
        try:
            load()
        except OSError:
            # Closed, as it should be.
            time.sleep(0.001)


LOADS = {"unread": unread, "leaving": leaving, "ahead": ahead, "idle": idle, "strangers": strangers,
         "gossip-unread": gossip_unread, "gossip-worthless": gossip_worthless, "mounting": mounting}
if KIND not in LOADS:
    sys.exit(f"no such flood: {KIND}; there are {' '.join(LOADS)}")
THREADS = [threading.Thread(target=again, args=(LOADS[KIND],), daemon=True) for _ in range(4)]
for thread in THREADS:
    thread.start()
threading.Event().wait()
