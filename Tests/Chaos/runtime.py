"""A node's containerd, used as the kubelet and a container's shim use it."""

import contextlib
import os
import re
import shutil
import struct
import subprocess
import urllib.parse
from pathlib import Path

import rig

TIMEOUT = 120


def field(data: bytes) -> bytes:
    """The first field of a protobuf message, of less than 128 bytes."""
    return b"\n" + bytes([len(data)]) + data


class Containerd:
    def __init__(self, directory: str) -> None:
        self.socket = f"{directory}/containerd/containerd.sock"
        self.downloads = Path(directory, "containerd/root/io.containerd.content.v1.content/ingest")

    def call(self, method: str, reference: str) -> None:
        """Calls the CRI's image service: only its pulls are lazy."""
        message = field(field(reference.encode()))
        head = rig.run("curl", "-sS", "--http2-prior-knowledge", "--unix-socket", self.socket, "-o", os.devnull, "-D", "-",
                       "-H", "content-type: application/grpc", "-H", "te: trailers", "--data-binary", "@-",
                       f"http://containerd/runtime.v1.ImageService/{method}",
                       input=b"\0" + struct.pack(">I", len(message)) + message, timeout=TIMEOUT)
        fields = dict(line.split(": ", 1) for line in head.splitlines() if ": " in line)
        if fields.get("grpc-status") != "0":
            raise rig.Failed(f"{method} {reference}: {urllib.parse.unquote(fields.get('grpc-message', head))}")

    def pull(self, reference: str) -> None:
        """Deletes a download with wrong bytes, as an operator must. containerd, which asks the registry directly here, would
        resume it at every later pull: https://github.com/containerd/containerd/issues/3974."""
        try:
            self.call("PullImage", reference)
        except rig.Failed as failure:
            if wrong := re.search('failed commit on ref "([^"]+)": unexpected commit digest', str(failure)):
                for path in self.downloads.glob("*/ref"):
                    with contextlib.suppress(FileNotFoundError):
                        if path.read_text().endswith(wrong[1]):
                            shutil.rmtree(path.parent)
            raise

    def snapshots(self, *arguments: str) -> str:
        return str(rig.run("ctr", "--address", self.socket, "--namespace", "k8s.io", "snapshots", "--snapshotter", "chunkd", *arguments,
                           timeout=TIMEOUT))

    def mount(self, key: str, chain_id: str, target: str) -> bool:
        """Mounts the root file system of a new container. Returns whether containerd has unpacked any of its layers."""
        command = self.snapshots("prepare", "--target", target, key, chain_id)
        rig.run("sh", "-ec", command, stdin=subprocess.DEVNULL)
        return "/gate/snapshots/" in command.split("lowerdir=")[1].split(",")[0]

    def remove(self, key: str) -> None:
        try:
            self.snapshots("remove", key)
        except rig.Failed as failure:
            if "not found" not in str(failure):
                raise
