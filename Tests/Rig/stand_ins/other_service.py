"""Accepts connections, and speaks neither HTTP nor TLS. Without a reply, it keeps them open and sends nothing.

other_service.py PORT [REPLY]
"""

import socket
import sys

listener = socket.create_server(("127.0.0.1", int(sys.argv[1])), backlog=64)
kept: list[socket.socket] = []
while True:
    connection, _ = listener.accept()
    if len(sys.argv) < 3:
        kept.append(connection)
        continue
    with connection:
        if connection.recv(65536):
            connection.sendall(sys.argv[2].encode())
