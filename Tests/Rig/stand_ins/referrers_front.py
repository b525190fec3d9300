"""A proxy that adds the referrers API to a registry, with one entry per page.

referrers_front.py PORT REGISTRY_PORT
"""

import hashlib
import http.client
import http.server
import json
import sys
from urllib.parse import parse_qs, urlparse

port, behind = int(sys.argv[1]), int(sys.argv[2])
known = {}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_: object) -> None:
        pass

    def reply(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response(status)
        for k, v in headers:
            if k.lower() not in ("content-length", "transfer-encoding", "connection", "date", "server"):
                self.send_header(k, v)
        if self.command != "HEAD":
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def handle_any(self) -> None:
        print(self.command, self.path, flush=True)
        sent = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        url = urlparse(self.path)
        if "/referrers/" in url.path:
            subject, query = url.path.split("/")[-1], parse_qs(url.query)
            page = int(query.get("page", ["0"])[0])
            entries = known.get(subject, [])
            index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": entries[page : page + 1]}
            more = [("Link", f'<{url.path}?page={page + 1}>; rel="next"')] if page + 1 < len(entries) else []
            kind = [("Content-Type", "application/vnd.oci.image.index.v1+json")]
            return self.reply(200, kind + more, json.dumps(index).encode())
        connection = http.client.HTTPConnection("127.0.0.1", behind)
        headers = {k: v for k, v in self.headers.items() if k.lower() not in ("connection",)}
        connection.request(self.command, self.path, body=sent or None, headers=headers)
        answer = connection.getresponse()
        body, more = answer.read(), []
        if self.command == "PUT" and "/manifests/" in url.path and answer.status == 201:
            manifest = json.loads(sent)
            if "subject" in manifest:
                subject = manifest["subject"]["digest"]
                more = [("OCI-Subject", subject)]
                known.setdefault(subject, []).append(
                    {
                        "mediaType": manifest["mediaType"],
                        "size": len(sent),
                        "digest": "sha256:" + hashlib.sha256(sent).hexdigest(),
                        "artifactType": manifest["artifactType"],
                        "annotations": manifest.get("annotations", {}),
                    }
                )
        self.reply(answer.status, answer.getheaders() + more, body)

    do_GET = do_HEAD = do_PUT = do_POST = do_PATCH = handle_any


http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler).serve_forever()
