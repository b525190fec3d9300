"""Figures of container starts with real images, beside containerd with overlayfs and pigz."""

import datetime
import os
import shutil
import time
from pathlib import Path

import rig
from rig import usage
from bench import Bench, Image
from rig.containers import IMAGES, PODS, Containerd
from rig.report import Run, show
from rig.shaped import DISTANT_GIGABIT, UNLIMITED
from testbed import Testbed

# Nodes 1 and 3 are in the same zone.
FIRST_NODE, BASELINE_NODE, LATER_NODE = 1, 2, 3
READ_EVERYTHING = ["bash", "-o", "pipefail", "-ec", "bytes=$(find /app /usr /var -type f -exec cat {} + | wc -c); echo ready $bytes"]
# The row and the target of each figure.
FIGURES = {
    "first": ("first lazy start, registry at 50 ms and 1 Gbit/s", "≤ 0.4"),
    "later": ("start on a later node with a peer, registry at 50 ms and 1 Gbit/s", "≤ 0.2"),
    "entire": ("lazy start that reads the entire image, registry at 50 ms and 1 Gbit/s", "≤ 1.0"),
    "no-index": ("start without an index, registry unlimited", "≤ 0.7"),
}


class Runtime:
    """containerd on one node, with a running pod sandbox. `cluster/down` stops it."""

    def __init__(self, testbed: Testbed, node: int, snapshotter: str, image: Image) -> None:
        self.testbed, self.node, self.image = testbed, node, image
        self.containerd = Containerd(node, snapshotter)
        self.reference = image.reference(testbed.registry.host)
        hosts = Path(self.containerd.directory, "hosts", testbed.registry.host)
        hosts.mkdir()
        url = f"http://{testbed.registry.host}"
        (hosts / "hosts.toml").write_text(f'server = "{url}"\n[host."{url}"]\ncapabilities = ["pull", "resolve"]\n')
        # The unpacked image is about four times the compressed one, and may be cached twice.
        usage.prepare(image.blobs, 8 * image.size)

    def pull(self) -> float:
        start = time.monotonic()
        self.containerd.call(IMAGES, "PullImage", image={"image": self.reference})
        return time.monotonic() - start

    def run(self, command: list[str]) -> tuple[float, str]:
        """Runs a command, or else the image's own. Returns the seconds until its first line of output, and that line."""
        containerd, name = self.containerd, f"c{next(Containerd.names)}"
        log, start = Path(containerd.directory, "logs", name), time.time()
        config = {"metadata": {"name": name}, "image": {"image": self.reference}, "command": command, "log_path": name,
                  "linux": {"security_context": {"namespace_options": {"network": containerd.cri.NODE}}}}
        created = containerd.call(
            PODS, "CreateContainer", pod_sandbox_id=containerd.pod, sandbox_config=containerd.pod_config, config=config)
        containerd.call(PODS, "StartContainer", container_id=created.container_id)
        rig.until(600, "the container's first output", lambda: log.exists() and "\n" in log.read_text())
        timestamp, _, _, output = log.read_text().splitlines()[0].split(" ", 3)
        if output.split()[:1] != ["ready"]:
            time.sleep(1)
            raise rig.Failed(f"{self.reference} printed:\n{log.read_text()}")
        return datetime.datetime.fromisoformat(timestamp).timestamp() - start, output


def timed(pulled: float, ran: float, output: str) -> Run:
    return {"seconds": round(pulled + ran, 3), "pull_seconds": round(pulled, 3), "run_seconds": round(ran, 3), "output": output}


def with_overlayfs(testbed: Testbed, image: Image, commands: list[list[str]]) -> list[Run]:
    """One pull serves all commands: unpacking leaves the whole image in the page cache, so none warms it for the next."""
    runtime = Runtime(testbed, BASELINE_NODE, "overlayfs", image)
    start = time.monotonic()
    pulled = runtime.pull()
    return [show("overlayfs", timed(pulled, *runtime.run(command)) | testbed.registry.traffic(start)) for command in commands]


def with_chunkd(testbed: Testbed, node: int, image: Image, figure: str) -> Run:
    runtime = Runtime(testbed, node, "chunkd", image)
    threads, start = usage.ThreadTimes(testbed.daemons(node)), time.monotonic()
    run = timed(runtime.pull(), *runtime.run(READ_EVERYTHING if figure == "entire" else []))
    end, cpu, stat = time.monotonic(), threads.stop(), testbed.control(node, "stat")
    if not stat["images"]:
        raise rig.Failed(f"chunkd left {runtime.reference} to containerd")
    run |= {"sources": testbed.bytes_by_source(node), "reads": stat["reads"],
            "threads_seconds": {group: round(seconds, 2) for group, seconds in cpu.items() if seconds >= 0.01}}
    if figure == "first":
        testbed.wait_until_complete(node)
        run["complete_seconds"] = round(time.monotonic() - start, 2)
    run |= {"registry": testbed.registry.traffic(start, end), "peak_mib": testbed.bench.peak_mib("containers", testbed.agent(node))}
    return show(f"chunkd, {figure}", run)


def lazy_round(bench: Bench, image: Image, figures: list[str]) -> dict[str, tuple[Run, Run]]:
    """chunkd's run and the baseline's, by figure."""
    pairs = {}
    with Testbed(bench, 3, DISTANT_GIGABIT) as testbed:
        start, *entire = with_overlayfs(testbed, image, [[], READ_EVERYTHING] if "entire" in figures else [[]])
        if "first" in figures or "later" in figures:
            pairs["first"] = with_chunkd(testbed, FIRST_NODE, image, "first"), start
        if "later" in figures:
            testbed.limit_link(LATER_NODE, "1gbit")
            pairs["later"] = with_chunkd(testbed, LATER_NODE, image, "later"), start
    if entire:
        with Testbed(bench, 1, DISTANT_GIGABIT) as testbed:
            pairs["entire"] = with_chunkd(testbed, FIRST_NODE, image, "entire"), entire[0]
    return pairs


def full_pull_round(bench: Bench, image: Image) -> tuple[Run, Run]:
    with Testbed(bench, 2, UNLIMITED) as testbed:
        (baseline,) = with_overlayfs(testbed, image, [[]])
        return with_chunkd(testbed, FIRST_NODE, image, "no-index"), baseline


def measure(bench: Bench, name: str, figures: list[str]) -> None:
    # containerd looks for the program once, and silently uses Go's slower decompressor without it.
    if not shutil.which("unpigz") or os.environ.get("CONTAINERD_DISABLE_PIGZ"):
        raise rig.Failed("the baseline needs pigz: run make deps")
    rounds = []
    for _ in bench.rounds(3):
        pairs = lazy_round(bench, bench.real_image(name, is_indexed=True), figures) if figures != ["no-index"] else {}
        if "no-index" in figures:
            pairs["no-index"] = full_pull_round(bench, bench.real_image(name, is_indexed=False))
        for ours, theirs in pairs.values():
            if ours["output"] != theirs["output"]:
                raise rig.Failed(f"{name} printed {ours['output']} with chunkd, and {theirs['output']} with overlayfs")
        rounds.append(pairs)
    for figure in figures:
        title, target = FIGURES[figure]
        chunkd, overlayfs = zip(*(pairs[figure] for pairs in rounds), strict=True)
        bench.report.add_ratio(f"{name}: {title}: pull to first output ÷ overlayfs", target, "seconds", "s", chunkd, overlayfs,
                               image_bytes=bench.real_image(name, figure != "no-index").size)


def loop(bench: Bench) -> None:
    """What a kernel with a defect costs: the first lazy start with `loop`, beside the same with `fanotify`."""
    image = bench.real_image("python", is_indexed=True)
    runs: dict[str, list[Run]] = {"loop": [], "fanotify": []}
    for _ in bench.rounds(5):
        for engine, results in runs.items():
            with Testbed(bench, 1, DISTANT_GIGABIT, engine) as testbed:
                results.append(with_chunkd(testbed, FIRST_NODE, image, engine))
            if engine not in results[-1]["reads"]["engine"]:
                raise rig.Failed(f"expected {engine}, and chunkgate uses {results[-1]['reads']['engine']}")
    bench.report.add_ratio(f"python: {FIGURES['first'][0]}: loop ÷ fanotify", "≤ 1.25", "seconds", "s", runs["loop"], runs["fanotify"])
