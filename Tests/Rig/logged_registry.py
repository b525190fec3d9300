"""docker-registry with its access log, in the place of a registry in memory."""

import re
import urllib.request
from collections.abc import Sequence
from pathlib import Path

import rig
from rig.memory_registry import OCI, Image, Layer, MemoryRegistry


class LoggedRegistry(MemoryRegistry):
    """Its own server is unused: `host` is that of docker-registry, to which `push` uploads. It needs no password."""

    def __init__(self, directory: Path, port: int | None = None) -> None:
        super().__init__()
        self.real = rig.Registry(port, directory, log={"level": "error"})
        self.host = self.real.host

    def __exit__(self, *failure: object) -> None:
        self.real.process.stop()
        super().__exit__(*failure)

    def push(self, name: str, layers: Sequence[Layer], architecture: str = "", **config: object) -> Image:
        image = super().push(name, layers, architecture, **config)
        content, base = self.content[image.repository], f"http://{self.real.host}/v2/{image.repository}"
        for digest in (image.config, *(layer.digest for layer in layers)):
            location = self.upload("POST", f"{base}/blobs/uploads/", b"")
            self.upload("PUT", f"{location}&digest={digest}", content[digest])
        self.upload("PUT", f"{base}/manifests/{image.tag}", content[image.manifest], OCI + "manifest.v1+json")
        return image

    @staticmethod
    def upload(method: str, url: str, body: bytes, media_type: str = "application/octet-stream") -> str:
        request = urllib.request.Request(url, body, {"Content-Type": media_type}, method=method)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as response:
            return str(response.headers["Location"])

    def logged_bytes(self) -> int:
        """The bodies of all finished responses to GET."""
        return sum(map(int, re.findall(r'"GET [^"]*" \d+ (\d+) ', Path(self.real.process.log).read_text())))
