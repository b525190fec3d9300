"""An HTTP server whose paths say how it misbehaves. It logs each request, and CONNECT for each connection that was used.

odd_server.py PORT [UNIX_SOCKET]
"""

import contextlib
import os
import socket
import sys
import threading
import time


def say(line: str) -> None:
    # One write, so that the lines of threads do not mix.
    os.write(1, (line + "\n").encode())


port = int(sys.argv[1])
if len(sys.argv) > 2:  # the same over a unix socket
    unix = socket.socket(socket.AF_UNIX)
    unix.bind(sys.argv[2])
    unix.listen(64)
# Last, because tests begin once this port is open.
listener = socket.create_server(("127.0.0.1", port), backlog=256)
stop = threading.Event()


def reply(c: socket.socket, status: str, headers: list[str], body: bytes = b"") -> None:
    lines = ["HTTP/1.1 " + status] + headers
    c.sendall(("\r\n".join(lines) + "\r\n\r\n").encode() + body)


def sized(c: socket.socket, body: bytes, status: str = "200 OK", extra: list[str] | None = None) -> None:
    if extra is None:
        extra = []
    reply(c, status, [f"Content-Length: {len(body)}"] + extra, body)


def serve(c: socket.socket) -> None:
    f = c.makefile("rb")
    isFirst = True
    if f.peek(1)[:1] == b"\x16":
        stop.wait(30)
        return  # a TLS handshake that is never answered
    while True:
        line = f.readline().decode("latin1").split()
        if len(line) < 3:
            return
        if isFirst:
            say("CONNECT")
            isFirst = False
        method, path = line[0], line[1]
        headers = {}
        while True:
            h = f.readline().decode("latin1").rstrip("\r\n")
            if not h:
                break
            k, v = h.split(":", 1)
            headers[k.lower()] = v.strip()
        if path == "/refuse-upload":
            sized(c, b"no", "401 Unauthorized")
            return
        body = f.read(int(headers.get("content-length", "0")))
        say(f"REQUEST {method} {path} {len(body)} {headers.get('range', '-')}")
        if path.startswith("/bytes/"):
            sized(c, b"x" * int(path.split("/")[2]))
        elif path == "/echo":
            text = method + " " + str(sorted(headers.items())) + "\n"
            sized(c, text.encode() + body)
        elif path == "/head":
            reply(c, "200 OK", ["Content-Length: 12345"])
        elif path == "/204":
            reply(c, "204 No Content", [])
        elif path == "/interim":
            reply(c, "103 Early Hints", ["Link: </x>"])
            sized(c, b"final", extra=["X-Final: 1"])
        elif path == "/redirect":
            sized(c, b"", "307 Temporary Redirect", ["Location: /bytes/5"])
        elif path == "/silent":
            stop.wait(30)
            return
        elif path == "/trickle":
            reply(c, "200 OK", ["Content-Length: 1000000"])
            while not stop.wait(0.02):
                try:
                    c.sendall(b"x")
                except OSError:
                    return
        elif path == "/short":
            reply(c, "200 OK", ["Content-Length: 1000"], b"y" * 100)
            return
        elif path == "/reset":
            reply(c, "200 OK", ["Content-Length: 100000"], b"y" * 5000)
            c.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
            c.close()
            return
        elif path == "/garbage":
            c.sendall(b"SSH-2.0-OpenSSH\r\n\r\n")
            return
        elif path == "/absurd":
            reply(c, "200 OK", ["Content-Length: 99999999999999999999999"], b"x")
            return
        elif path == "/negative":
            reply(c, "200 OK", ["Content-Length: -5"], b"x")
            return
        elif path == "/many-headers":
            sized(c, b"", extra=[f"X-{i}: y" for i in range(500)])
        elif path == "/large-headers":
            sized(c, b"", extra=[f"X-{i}: {'y' * 4000}" for i in range(60)])
        elif path == "/chunked":
            reply(c, "200 OK", ["Transfer-Encoding: chunked"], b"5\r\nhello\r\n6\r\n world\r\n0\r\nX-Trailer: late\r\n\r\n")
        elif path == "/hold":
            time.sleep(0.2)
            sized(c, b"held")
        else:
            sized(c, b"", "404 Not Found")


def guard(c: socket.socket) -> None:
    try:
        serve(c)
    except OSError:
        pass
    finally:
        with contextlib.suppress(OSError):
            c.shutdown(socket.SHUT_RDWR)
        c.close()


def accept(from_: socket.socket) -> None:
    while True:
        c, _ = from_.accept()
        threading.Thread(target=guard, args=(c,), daemon=True).start()


if len(sys.argv) > 2:
    threading.Thread(target=accept, args=(unix,), daemon=True).start()
accept(listener)
