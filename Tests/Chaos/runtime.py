"""A node's containerd, used as the kubelet and a container's shim use it."""

import contextlib
import re
import shutil
import subprocess
from pathlib import Path

import rig
from rig import cri

TIMEOUT = 120


class Kubelet:
    def __init__(self, directory: str) -> None:
        self.socket = f"{directory}/containerd/containerd.sock"
        self.downloads = Path(directory, "containerd/root/io.containerd.content.v1.content/ingest")
        # Before the readers' threads need them.
        cri.messages()

    def call(self, method: str, reference: str) -> None:
        """Calls the CRI's image service: only its pulls are lazy."""
        request = cri.messages()[f"{method}Request"](image={"image": reference})
        # A new connection for each call, since faults restart containerd.
        client = cri.Client(Path(self.socket), "chunkd").connect()
        with client.channel:
            client.call(f"/runtime.v1.ImageService/{method}", request, TIMEOUT)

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


# The name that machines.py imports.
Containerd = Kubelet
