"""An agent that has only the mirror and its service for pods, and skopeo as a client of such a service."""

import errno
import json
import subprocess
from collections.abc import Mapping
from pathlib import Path

import rig
from rig.memory_registry import Image, digest

LISTENER = "import socket, sys; socket.create_server((sys.argv[1], int(sys.argv[2])), reuse_port=True)"


class Agent:
    def __init__(self, directory: Path, port: int, registries: Mapping[str, object]) -> None:
        """`registries` are served, with these settings."""
        self.port, self.config = port, directory / "config.yaml"
        directory.mkdir(parents=True)
        self.config.write_text(json.dumps({
            "stateDir": f"{directory}/state", "runDir": f"{directory}/run", "metrics": {"address": "off"}, "registries": registries,
            "mirror": {"enabled": True, "only": True, "registries": "*", "listen": f"127.0.0.1:{rig.free_port()}",
                       "serviceListen": f"0.0.0.0:{port}", "serviceRegistries": list(registries)}}))
        for name in ("state", "run"):
            (directory / name).mkdir()
        rig.run("chown", "-R", "chunkd", directory)

    def start(self) -> None:
        self.process = rig.Process([f"{rig.PROGRAMS}/chunkd", "--config", self.config], self.config.with_name("agent.log"))
        rig.until(60, "the service listens", lambda: rig.accepts(self.port))

    def __enter__(self) -> "Agent":
        self.start()
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.process.stop()
        if failure:
            rig.say(self.process.log.read_text()[-3000:])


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
