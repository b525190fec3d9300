"""A client's network, which can stand still at an exact byte, and break."""

import contextlib
import socket
import threading
from collections.abc import Callable

BLOCK = 1 << 16


class Valve(contextlib.ExitStack):
    def __init__(self, budget: int | None) -> None:
        """`budget` is the number of bytes that reach the client, over all its connections, before `release`."""
        super().__init__()
        self.budget = budget
        self.changed = threading.Condition()
        self.connections: list[socket.socket] = []
        self.callback(self.release)
        self.callback(self.cut)

    def forward(self, connect: Callable[[], socket.socket], host: str = "127.0.0.1") -> str:
        """Returns the HOST:PORT at which the client reaches this server."""
        listener = self.enter_context(socket.create_server((host, 0), backlog=256))
        self.callback(listener.shutdown, socket.SHUT_RDWR)

        def accept() -> None:
            with contextlib.suppress(OSError):
                while True:
                    threading.Thread(target=self.serve, args=[listener.accept()[0], connect], daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return f"{host}:{listener.getsockname()[1]}"

    def serve(self, client: socket.socket, connect: Callable[[], socket.socket]) -> None:
        with client, contextlib.suppress(OSError), connect() as server:
            # A large buffer would hide from the client that its server has gone.
            server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 * BLOCK)
            for end in (client, server):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.connections.append(client)
            requests = threading.Thread(target=self.copy, args=[client, server, len], daemon=True)
            requests.start()
            self.copy(server, client, self.admit)
            requests.join()

    @staticmethod
    def copy(source: socket.socket, target: socket.socket, admit: Callable[[bytes], int]) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(BLOCK):
                while data:
                    count = admit(data)
                    target.sendall(data[:count])
                    data = data[count:]
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def admit(self, data: bytes) -> int:
        with self.changed:
            self.changed.wait_for(lambda: self.budget != 0)
            if self.budget is None:
                return len(data)
            count = min(len(data), self.budget)
            self.budget -= count
            return count

    def release(self) -> None:
        with self.changed:
            self.budget = None
            self.changed.notify_all()

    def cut(self) -> None:
        while self.connections:
            with contextlib.suppress(OSError):
                self.connections.pop().shutdown(socket.SHUT_RDWR)
