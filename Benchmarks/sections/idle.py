"""What chunkd costs while nothing happens: on a real node, and in a simulated cluster of 10,000."""

import contextlib
import json
import subprocess
import time

import rig
from bench import Bench
from rig import usage
from rig.shaped import UNLIMITED
from runtime import Runtime
from testbed import Testbed

SETTLE_SECONDS, WINDOW_SECONDS = 5, 15
SIMULATED_NODES, SIMULATED_IMAGES, SIMULATED_LAYERS = 10_000, 250, 1000
# The first pair are the seeds with the least and the most traffic that are known.
FIRST_SEEDS = (1228011688, 3462595624)


def footprint(bench: Bench) -> None:
    """The daemons of one of three nodes without images, beside containerd on that node."""
    with Testbed(bench, 3, UNLIMITED) as testbed:
        Runtime(testbed, 1, "chunkd")
        sides = testbed.daemons(1), [testbed.pid(1, "containerd")]
        time.sleep(SETTLE_SECONDS)
        before = [sum(map(usage.process_seconds, pids)) for pids in sides]
        time.sleep(WINDOW_SECONDS)
        bench.record("idle", *({"cpu_percent": round(100 * (sum(map(usage.process_seconds, pids)) - used) / WINDOW_SECONDS, 3),
                                "rss_bytes": sum(rig.memory(pid)["VmRSS"] << 10 for pid in pids)}
                               for pids, used in zip(sides, before, strict=True)))


def gossip(bench: Bench) -> None:
    """Two seeds in each round. The result depends only on the seed, not on the machine."""
    def start(seed: int, *arguments: object) -> subprocess.Popen[bytes]:
        command = [f"{rig.PROGRAMS}/chunksim", *map(str, arguments), "--nodes", str(SIMULATED_NODES), "--seed", str(seed), "-o", "json"]
        process = running.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        running.callback(process.kill)
        return process

    def figures(process: subprocess.Popen[bytes]) -> dict[str, float]:
        # chunksim exits with 1 if it misses a target. Such a seed belongs in the range.
        return {figure["name"]: figure["value"] for figure in json.loads(process.communicate(timeout=600)[0])[0]["figures"]}

    seeds = FIRST_SEEDS if bench.round == 0 else (2 * bench.round - 1, 2 * bench.round)
    with contextlib.ExitStack() as running:
        pairs = [(start(seed, "membership", "--scenario", "idle", "--seconds", 15),
                  start(seed, "index", "--images", SIMULATED_IMAGES, "--layers", SIMULATED_LAYERS)) for seed in seeds]
        for seed, pair in zip(seeds, pairs, strict=True):
            membership, index = map(figures, pair)
            rate = membership["and with TLS handshakes of new connections"] + index["then: bytes per second, handshakes included"]
            bench.record("idle", {"bytes_per_second": round(rate), "seed": seed, "membership": membership, "index": index,
                                  "memory_bytes": round(index["memory of membership and index"] * (1 << 20))})
