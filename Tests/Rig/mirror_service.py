"""An agent that has only the mirror and its service for pods, a registry for it, and skopeo as a client of such a service."""

import contextlib
import errno
import json
import re
import socket
import subprocess
import urllib.parse
from collections.abc import Iterator, Mapping
from pathlib import Path

import rig
from rig.memory_registry import OCI, Handler, Image, digest

LISTENER = "import socket, sys; socket.create_server((sys.argv[1], int(sys.argv[2])), reuse_port=True)"


class Agent:
    def __init__(self, directory: Path, port: int, registries: Mapping[str, object], **mirror: object) -> None:
        """`registries` are served, with these settings. `mirror` has further settings of that section."""
        self.port, self.config = port, directory / "config.yaml"
        directory.mkdir(parents=True)
        self.config.write_text(json.dumps({
            "stateDir": f"{directory}/state", "runDir": f"{directory}/run", "metrics": {"address": "off"}, "registries": registries,
            "mirror": {"enabled": True, "only": True, "registries": "*", "listen": f"127.0.0.1:{rig.free_port()}",
                       "serviceListen": f"0.0.0.0:{port}", "serviceRegistries": list(registries), **mirror}}))
        for name in ("state", "run"):
            (directory / name).mkdir()
        rig.run("chown", "-R", "chunkd", directory)

    def start(self) -> None:
        self.process = rig.Process([f"{rig.PROGRAMS}/chunkd", "--config", self.config], self.config.with_name("agent.log"))
        try:
            rig.until(60, "the service listens", lambda: rig.accepts(self.port))
        except rig.Failed as failure:
            self.__exit__(failure)
            raise

    def __enter__(self) -> "Agent":
        self.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.process.stop()
        if failure:
            rig.say(self.process.log.read_text()[-3000:])


class FullHandler(Handler):
    """Also lists tags, two on a page, and referrers, except in the repositories `old/*`. It serves several ranges at once."""

    def do_GET(self) -> None:
        url = urllib.parse.urlsplit(self.path)
        if match := re.fullmatch(r"/v2/(.+)/(?:tags/list|referrers/(.+))", url.path):
            self.server.on_request(self.path)
            return self.send_list(match[1], match[2], dict(urllib.parse.parse_qsl(url.query)))
        repository, _, name = self.target()
        spans = [(int(first), int(last)) for first, last in re.findall(r"(\d+)-(\d+)", self.headers["Range"] or "")]
        content = self.server.content.get(repository, {}).get(name)
        if len(spans) < 2 or content is None or not self.is_authorized(repository):
            return super().do_GET()
        body = b"".join(f"--part\r\nContent-Range: bytes {first}-{last}/{len(content)}\r\n\r\n".encode() + content[first:last + 1] + b"\r\n"
                        for first, last in spans) + b"--part--\r\n"
        self.server.sent[name] += sum(last + 1 - first for first, last in spans)
        self.send_body(206, {"Content-Type": "multipart/byteranges; boundary=part"}, body)

    do_HEAD = do_GET

    def send_list(self, repository: str, subject: str | None, query: dict[str, str]) -> None:
        content = self.server.content.get(repository)
        if not self.is_authorized(repository):
            return self.respond(401, {"WWW-Authenticate": self.challenge(repository)})
        if content is None or subject and repository.startswith("old/"):
            return self.send_body(404, {"Content-Type": "text/plain"}, b"404 page not found")
        if subject:
            found = [{"mediaType": OCI + "manifest.v1+json", "digest": name, "size": len(blob)}
                     for name, blob in content.items() if name == digest(blob) and f'"subject": {{"digest": "{subject}"'.encode() in blob]
            headers = {"Content-Type": OCI + "index.v1+json"} | ({"OCI-Filters-Applied": "artifactType"} if "artifactType" in query else {})
            return self.send_body(200, headers, json.dumps({"schemaVersion": 2, "manifests": found}).encode())
        tags = sorted(name for name in content if ":" not in name and name > query.get("last", ""))
        link = {"Link": f'</v2/{repository}/tags/list?n=2&last={tags[1]}>; rel="next"'} if len(tags) > 2 else {}
        return self.send_body(200, {"Content-Type": "application/json"} | link, json.dumps({"name": repository, "tags": tags[:2]}).encode())

    def respond(self, status: int, headers: dict[str, str], length: int = 0) -> None:
        super().respond(status, {"Content-Type": "application/octet-stream"} | headers, length)

    def send_body(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.respond(status, headers, len(body))
        if self.command == "GET":
            self.wfile.write(body)


@contextlib.contextmanager
def stalled(service: tuple[str, int], path: str, count: int, source: str = "") -> Iterator[list[int]]:
    """Clients at the address `source` that read only the status of their responses. Yields these."""
    with contextlib.ExitStack() as connections:
        statuses = []
        for _ in range(count):
            connection = connections.enter_context(socket.socket())
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            connection.settimeout(30)
            connection.bind((source, 0))
            connection.connect(service)
            connection.sendall(f"GET {path} HTTP/1.1\r\nHost: service\r\n\r\n".encode())
            statuses.append(int(connection.recv(12, socket.MSG_WAITALL).split()[1]))
        yield statuses


def through(service: str, image: Image) -> str:
    """The image's name at the service."""
    registry, name = image.reference.split("/", 1)
    return f"{service}/{registry.replace(':', '_')}/{name}"


def copy(source: str, target: Path, *options: object) -> None:
    rig.run("skopeo", "--insecure-policy", "copy", "--quiet", "--src-tls-verify=false", *options, f"docker://{source}", f"dir:{target}")


def has_layers(target: Path, image: Image) -> bool:
    return all(digest((target / layer.digest.removeprefix("sha256:")).read_bytes()) == layer.digest for layer in image.layers)


def can_be_taken(port: int, host: str = "0.0.0.0") -> bool:
    """Whether the user nobody can listen there."""
    result = subprocess.run(["/usr/bin/python3", "-Ic", LISTENER, host, str(port)], user="nobody", cwd="/", capture_output=True,
                            text=True, timeout=60, check=False)
    if result.returncode and not any(f"[Errno {code}]" in result.stderr for code in (errno.EACCES, errno.EADDRINUSE)):
        raise rig.Failed(result.stderr)
    return result.returncode == 0
