"""A Kubernetes API server that has only the Node `node-1`, for the token `secret`. It prints its port.

node_api.py CERTIFICATE KEY
"""

import http.server
import json
import ssl
import sys


class Handler(http.server.BaseHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass

    def do_GET(self) -> None:
        good = self.headers["Authorization"] == "Bearer secret" and self.path == "/api/v1/nodes/node-1?resourceVersion=0"
        labels = {"xtopology.kubernetes.io/zone": "b", "topology.kubernetes.io/zone": "eu-1a", "zone": "c"}
        body = json.dumps({"metadata": {"name": "node-1", "annotations": {"zone": "d"}, "labels": labels}}, indent=2).encode()
        self.send_response(200 if good else 403)
        self.end_headers()
        self.wfile.write(body if good else b"no")


server = http.server.HTTPServer(("127.0.0.1", 0), Handler)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1], sys.argv[2])
server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
