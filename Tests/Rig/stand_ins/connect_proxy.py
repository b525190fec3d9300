"""Tunnels every CONNECT to one local port and prints the request.

connect_proxy.py PORT TARGET_PORT
"""

import contextlib
import socket
import sys
import threading

listener = socket.create_server(("127.0.0.1", int(sys.argv[1])))


def pump(a: socket.socket, b: socket.socket) -> None:
    try:
        while True:
            data = a.recv(65536)
            if not data:
                break
            b.sendall(data)
    except OSError:
        pass
    finally:
        with contextlib.suppress(OSError):
            b.shutdown(socket.SHUT_WR)


def serve(c: socket.socket) -> None:
    head = b""
    while b"\r\n\r\n" not in head:
        data = c.recv(4096)
        if not data:
            return
        head += data
    print(head.decode("latin1"), flush=True)
    upstream = socket.create_connection(("127.0.0.1", int(sys.argv[2])))
    c.sendall(b"HTTP/1.1 200 Connection established\r\nX-Proxy: 1\r\n\r\n")
    threading.Thread(target=pump, args=(upstream, c), daemon=True).start()
    pump(c, upstream)


while True:
    c, _ = listener.accept()
    threading.Thread(target=serve, args=(c,), daemon=True).start()
