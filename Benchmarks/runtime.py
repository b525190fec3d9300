"""Containers on one node of a testbed, pulled and started through the CRI as the kubelet does."""

import datetime
import time
from pathlib import Path

import rig
from bench import Image
from rig import cri, nodes, usage
from report import Run
from testbed import Testbed

SLEEP = ["bash", "-c", "echo ready; exec sleep infinity"]


class Runtime:
    """containerd with a running pod sandbox. The testbed stops it."""

    def __init__(self, testbed: Testbed, node: int, snapshotter: str) -> None:
        self.testbed, self.node, self.snapshotter = testbed, node, snapshotter
        hosts = testbed.node_directory(node) / "containerd/hosts" / testbed.registry.host
        hosts.mkdir(parents=True, exist_ok=True)
        url = f"http://{testbed.registry.host}"
        (hosts / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\ncapabilities = ["pull", "resolve"]\n')
        self.start_containerd()
        self.containerd = cri.of_node(f"{nodes.DIRECTORY}/n{node}", snapshotter)
        self.pod, self.pod_config = self.containerd.pod()
        # The directory in which containerd keeps the last container's root file system and process ID.
        self.bundle = Path()

    def start_containerd(self) -> None:
        rig.run(f"{nodes.SCRIPTS}/containerd", "start", self.node, self.snapshotter, timeout=60)

    def pull(self, image: Image) -> float:
        """Returns the seconds that it took."""
        start = time.monotonic()
        self.containerd.cri("Image", "PullImage", image={"image": image.reference(self.testbed.registry.host)})
        return time.monotonic() - start

    def run(self, image: Image, command: list[str] | None = None) -> float:
        """Runs a command, or else the image's own. Returns the seconds until it has printed `ready`."""
        containerd, name = self.containerd, f"c{next(cri.Client.numbers)}"
        log, start = Path(containerd.directory, "logs", name), time.time()
        config = {"metadata": {"name": name}, "image": {"image": image.reference(self.testbed.registry.host)}, "command": command,
                  "log_path": name, "linux": {"security_context": {"namespace_options": {"network": "NODE"}}}}
        created = containerd.cri("Runtime", "CreateContainer", pod_sandbox_id=self.pod, sandbox_config=self.pod_config, config=config)
        containerd.cri("Runtime", "StartContainer", container_id=created.container_id)
        self.bundle = Path(containerd.directory, "state/io.containerd.runtime.v2.task/k8s.io", created.container_id)
        rig.until(300, "the container's first output", lambda: log.exists() and "\n" in log.read_text())
        timestamp, _, _, output = log.read_text().splitlines()[0].split(" ", 3)
        if output != "ready":
            raise rig.Failed(f"{image.repository} printed:\n{log.read_text()}")
        return datetime.datetime.fromisoformat(timestamp).timestamp() - start

    def cold_start(self, image: Image) -> Run:
        """From the pull to the program's first output."""
        # The unpacked image is about four times the compressed one, and may be cached twice.
        usage.prepare(image.blobs, 8 * image.size)
        received, start = self.testbed.received_bytes(self.node), time.monotonic()
        pulled, ran = self.pull(image), self.run(image)
        end = time.monotonic()
        run: Run = {"seconds": round(pulled + ran, 3), "pull_seconds": round(pulled, 3), "image_bytes": image.size,
                    "received_bytes": self.testbed.received_bytes(self.node) - received}
        if self.snapshotter == "chunkd":
            stat = self.testbed.control(self.node, "stat")
            if not stat["images"]:
                raise rig.Failed(f"chunkd left {image.repository} to containerd")
            run |= {"engine": stat["reads"]["engine"], "sources": self.testbed.bytes_by_source(self.node)}
        return run | {"registry": self.testbed.registry.traffic(start, end)}

    def complete(self, image: Image) -> None:
        """Pulls an image, and waits until the node has all of it."""
        self.pull(image)
        if self.snapshotter == "chunkd":
            self.testbed.control(self.node, "prefetch", image.reference(self.testbed.registry.host))
            self.testbed.wait_until_complete(self.node)
