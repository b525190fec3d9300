"""How each figure of the table is measured: beside its floor, in the same run, medians of several rounds."""

import contextlib
import json
import mmap
import os
import statistics
import subprocess
import time

from rig import BIN, WORK, Node, Process, memory, mounts_beneath, proportional, run, say, settle, until

ROUNDS = 3
# Of the figures whose floor is a registry's answers, which swing from second to second.
MANY_ROUNDS = 7
# Of engines that take turns, each for a fraction of a second.
SHORT_TURNS = 35
MEBIBYTE = 1 << 20
# mmap(2); Python's mmap module lacks it.
MAP_LOCKED: int = 0x2000
ENGINES = {engine: [f"gate: {{engine: {engine}}}"] for engine in ("fanotify", "fuse", "loop", "tree")}


def median(values):
    return statistics.median(values)


def timed_shell(command):
    """Seconds a shell pipeline takes; every part of it must succeed."""
    start = time.monotonic()
    run("bash", "-o", "pipefail", "-c", command)
    return time.monotonic() - start


def reader(*arguments, cpu=None):
    pinned = ["taskset", "-c", str(cpu)] if cpu is not None else []
    return json.loads(run(*pinned, os.path.join(BIN, "reader"), *arguments))


def gate_file(node, name):
    """A file of the node's only image."""
    return run("find", f"{node.state}/gate/images", f"{node.state}/gate/blobs", "-maxdepth", 2, "-name", name).split()[0]


def locked_in_memory(backing: str, file: str) -> mmap.mmap:
    """Keeps the part of a backing file that holds `file`, its image's first, in the page cache until the result is closed.

    chunkgate drops the pages that a mount has copied. The reader drops the mount's copy, so it would measure the disk.
    """
    with open(backing, "rb") as source:
        return mmap.mmap(source.fileno(), os.path.getsize(file), mmap.MAP_SHARED | MAP_LOCKED, mmap.PROT_READ)


@contextlib.contextmanager
def on_loop_devices(node):
    """Mounts the files of a node's image on loop devices, so that no process is on the way of a read."""
    target = os.path.join(WORK, "bare-loop")
    os.makedirs(target)
    with contextlib.ExitStack() as ending:
        devices = []
        for name in ("bootstrap.erofs", "data"):
            devices.append(run("losetup", "--find", "--show", "--read-only", gate_file(node, name)).strip())
            ending.callback(run, "losetup", "--detach", devices[-1])
        run("mount", "-t", "erofs", "-o", f"ro,device={devices[1]}", devices[0], target)
        ending.callback(run, "umount", target)
        yield target


class Bench:
    def __init__(self, registry):
        self.registry = registry
        self.rows = []
        self.details = {}

    def row(self, name, measured, unit, target, holds, **details):
        """One line of the table."""
        text = f"{measured:.2f}" if isinstance(measured, float) else str(measured)
        self.rows.append({"name": name, "measured": measured, "text": f"{text}{unit}", "target": target,
                          "holds": bool(holds), "details": details})
        say(f"   {name}: {text}{unit} (target {target})  {json.dumps(details)}")

    # ------------------------------------------------------------------------------------------------ images

    def image(self, name, make, *options):
        """Builds and pushes an image of a tree that `make` fills; once."""
        tree = os.path.join(WORK, "trees", name)
        os.makedirs(tree)
        make(tree)
        with Node([self.registry.host]) as node:
            node.control("image", "build", tree, f"{self.registry.host}/{name}:1", *options)
        run("rm", "-rf", tree)

    def reference(self, name):
        return f"{self.registry.host}/{name}:1"

    # --------------------------------------------------------------------------------- cold sequential reads

    def cold_sequential(self, name, settings=()):
        """One cold read of the image's file `data`: MB/s."""
        self.registry.warm(self.registry.layer(name, ".blob."))
        with Node([self.registry.host], settings) as node:
            mount = node.mount(self.reference(name))
            os.sync()
            result = reader("sequential", mount + "/data")
            stat = node.stat()
            assert stat["integrity"]["selfEvents"] == 0, "self-events"
        return result["mb_per_s"]

    # --------------------------------------------------------------------------------------------- random reads

    def cold_random(self):
        """One 4 KiB read in each of 200 chunks ÷ a ranged curl of each of those chunks on one kept connection."""
        chunks = self.registry.chunks("raw")[1::max(1, len(self.registry.chunks("raw")) // 200)][:200]
        offsets = os.path.join(WORK, "offsets")
        with open(offsets, "w") as file:
            file.write("\n".join(str((a + b) // 2 // 4096 * 4096) for a, b in chunks))
        descriptor = self.registry.layer("raw", ".blob.")
        url = self.registry.url("raw", descriptor)
        config = os.path.join(WORK, "curl.config")
        with open(config, "w") as file:
            parts = [f'url = "{url}"\nrange = "{a}-{b - 1}"\noutput = "/dev/null"\nwrite-out = "%{{time_total}}\\n"\n'
                     "silent\nfail\n" for a, b in chunks]
            file.write("next\n".join(parts))
        ours, floors, fetched, inside = [], [], [], []
        for number in range(MANY_ROUNDS):
            self.registry.warm(descriptor)
            with Node([self.registry.host]) as node:
                mount = node.mount(self.reference("raw"))
                ours.append(reader("chunks", mount + "/data", number, offsets)["p50_us"])
                fetched.append(node.fetched_chunks())
                stat = node.stat()
                inside.append({"miss_p50_us": 1e6 * stat["reads"]["missP50Seconds"],
                               "range_p50_us": 1e6 * stat["sources"][0]["p50Seconds"]})
            times = sorted(float(line) * 1e6 for line in run("curl", "-K", config).split())
            floors.append(times[len(times) // 2])
        ratio = median(ours) / median(floors)
        self.row("cold random 4 KiB read, p50 ÷ ranged curl of that chunk", ratio, "", "≤ 1.5", ratio <= 1.5,
                 ours_us=ours, floor_us=floors, chunks_read=len(chunks), chunks_fetched=fetched, as_chunkd_saw_it=inside)

    def resident_random(self):
        """With the mark on and all data here: chunkgate ÷ a C loop that answers ALLOW and nothing else.

        Both serve the same bytes: the floor mounts copies of the gate's own bootstrap and backing file. Reader and
        server are pinned, once to one processor (where every instruction of the server counts) and once to two.
        """
        # Without reading ahead, or chunkd would fetch the file that is never read, and the mark would go.
        with Node([self.registry.host], ["readAhead: {windowMax: 0}"]) as node, contextlib.ExitStack() as ending:
            mount = node.mount(self.reference("resident"))
            reader("sequential", mount + "/data")
            image = node.stat()["images"][0]
            assert not image["blobs"][0]["graduated"], "the image is complete, so its mark is off"
            copies = os.path.join(WORK, "floor")
            os.makedirs(copies + "/mnt")
            run("cp", "--sparse=always", gate_file(node, "bootstrap.erofs"), copies + "/boot")
            run("cp", "--sparse=always", gate_file(node, "data"), copies + "/data")
            for backing in (gate_file(node, "data"), copies + "/data"):
                ending.enter_context(locked_in_memory(backing, mount + "/data"))
            os.sync()
            floor = Process([os.path.join(BIN, "floor_gate"), copies + "/boot", copies + "/data", copies + "/mnt"],
                            copies + "/log")
            until(10, "the floor mounts", lambda: mounts_beneath(copies + "/mnt"))
            bound = {}
            try:
                for where, server_cpu in (("same", 0), ("other", 1)):
                    for pid in [*node.gate_pids(), floor.pid]:
                        run("taskset", "-a", "-p", "-c", server_cpu, pid)
                    ours, floors = [], []
                    before = node.stat()["reads"]
                    for number in range(2 * ROUNDS + 1):
                        ours.append(reader("random", mount + "/data", 20000, number, cpu=0))
                        floors.append(reader("random", copies + "/mnt/data", 20000, number, cpu=0))
                    after = node.stat()["reads"]
                    assert after["misses"] == before["misses"], "a resident read missed"
                    assert after["events"] - before["events"] >= 20000, "reads raised no events"
                    bound[where] = {"ours_us": [r["mean_us"] for r in ours], "floor_us": [r["mean_us"] for r in floors]}
            finally:
                floor.stop()
                for point in mounts_beneath(copies):
                    subprocess.run(["umount", "-l", point], check=False)
                run("rm", "-rf", copies)
        ratios = {where: median(v["ours_us"]) / median(v["floor_us"]) for where, v in bound.items()}
        self.row("resident random 4 KiB read ÷ bare C event loop, one processor", ratios["same"], "", "≤ 1.1",
                 ratios["same"] <= 1.1, **bound["same"])
        self.row("resident random 4 KiB read ÷ bare C event loop, two processors", ratios["other"], "", "≤ 1.1",
                 ratios["other"] <= 1.1, **bound["other"])

    # ------------------------------------------------------------------------------------------ counts, memory, time

    def engines(self):
        """Each way in which reads wait (docs/internals/architecture.md, "Engines") ÷ fanotify, whose complete files have no mark."""
        speeds = {kind: {engine: [] for engine in ENGINES} for kind in ("cold", "cached", "from disk")}
        # All is measured in turns, since the speed of a shared machine changes from minute to minute.
        for _ in range(MANY_ROUNDS):
            for engine, settings in ENGINES.items():
                speeds["cold"][engine].append(self.cold_sequential("raw", settings=settings))
        with contextlib.ExitStack() as ending:
            nodes = {engine: ending.enter_context(Node([self.registry.host], settings)) for engine, settings in ENGINES.items()}
            files = {engine: node.mount(self.reference("raw")) + "/data" for engine, node in nodes.items()}
            for engine, node in nodes.items():
                reader("sequential", files[engine])
                until(60, "the blob graduates", lambda node=node: node.stat()["graduatedBlobs"] == 1)
            settle()
            with contextlib.ExitStack() as locks:
                for engine, file in files.items():
                    locks.enter_context(locked_in_memory(gate_file(nodes[engine], "data"), file))
                for _ in range(SHORT_TURNS):
                    for engine, file in files.items():
                        speeds["cached"][engine].append(reader("sequential", file)["mb_per_s"])
            for _ in range(SHORT_TURNS):
                for engine, file in files.items():
                    settle()
                    speeds["from disk"][engine].append(reader("sequential", file)["mb_per_s"])
            seconds = {engine: timed_shell(f"find {nodes[engine].mount(self.reference('many-files'))} -type f -size +0 | wc -l")
                       for engine in ("fanotify", "tree")}
        self.resident_engines()
        for engine, kind, least in (("fuse", "cold", 0.9), ("loop", "cold", 0.9), ("tree", "cold", 0.7), ("fuse", "cached", 0.5),
                                    ("loop", "cached", 0.95), ("tree", "cached", 0.5), ("loop", "from disk", 0.95)):
            ours, floors = speeds[kind][engine], speeds[kind]["fanotify"]
            ratio = median(speed / floor for speed, floor in zip(ours, floors))
            name = "cold sequential read" if kind == "cold" else f"sequential read of a complete image, {kind}"
            self.row(f"{name}, engine {engine} ÷ fanotify", ratio, "", f"≥ {least}", ratio >= least, ours_mb_s=ours,
                     floor_mb_s=floors)
        self.row("find through 100,000 files, engine tree", seconds["tree"], " s", "≤ 5 s", seconds["tree"] <= 5,
                 with_erofs=seconds["fanotify"])

    def resident_engines(self):
        """Random reads of data that is here, in an image that is not complete. The engines take turns."""
        times = {engine: [] for engine in [*ENGINES, "bare loop"]}
        with contextlib.ExitStack() as ending:
            files = {}
            for engine in ENGINES:
                node = ending.enter_context(Node([self.registry.host], ["readAhead: {windowMax: 0}", *ENGINES[engine]]))
                files[engine] = node.mount(self.reference("resident")) + "/data"
                reader("sequential", files[engine])
                ending.enter_context(locked_in_memory(gate_file(node, "data"), files[engine]))
            files["bare loop"] = ending.enter_context(on_loop_devices(node)) + "/data"
            os.sync()
            for number in range(SHORT_TURNS):
                for engine, file in files.items():
                    times[engine].append(reader("random", file, 4000, number)["mean_us"])
        for engine in ("fuse", "loop", "tree"):
            ratio = median(ours / floor for ours, floor in zip(times[engine], times["fanotify"]))
            self.row(f"resident random 4 KiB read, engine {engine} ÷ fanotify", ratio, "", "≤ 1.1", ratio <= 1.1,
                     ours_us=times[engine], floor_us=times["fanotify"],
                     **({"loop_without_chunkgate_us": times["bare loop"]} if engine == "loop" else {}))

    def one_file(self):
        with Node([self.registry.host]) as node:
            mount = node.mount(self.reference("gibibyte"))
            reader("sequential", mount + "/small-50")
            chunks, fetched = node.fetched_chunks(), node.stat()["bytesFetched"]
        self.row("chunks fetched to read one 64 KiB file out of a 1 GiB image", chunks, "", "≤ 2", chunks <= 2,
                 bytes_fetched=fetched)

    def memories(self):
        with Node([self.registry.host]) as node:
            for number in range(100):
                node.mount(self.reference(f"small-{number}"))
            parts = {name: memory(pid) for name, pid in zip(("keeper", "working process"), node.gate_pids())}
            together = proportional(node.gate_pids()) / 1024
        # Both run one program, and the keeper has all of it locked: what they share counts once.
        self.row("memory of chunkgate, both processes, 100 images mounted", together, " MiB", "≤ 16 MiB", together <= 16,
                 kilobytes=parts)

    def mount_time(self):
        for image, files, target in (("files", "10,000", 250), ("many-files", "100,000", 1000)):
            times = []
            for _ in range(2 * ROUNDS - 1):
                with Node([self.registry.host]) as node:
                    directory = node.mounts + "/timed"
                    os.mkdir(directory)
                    settle()
                    # The programs' own pages are back: a node has them in memory.
                    node.control("version")
                    start = time.monotonic()
                    node.control("mount", self.reference(image), directory)
                    times.append((time.monotonic() - start) * 1000)
            self.row(f"chunkctl mount, {files} files, nothing cached", median(times), " ms", f"≤ {target} ms",
                     median(times) <= target, milliseconds=times)
