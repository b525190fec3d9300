"""What skeletons add to a lazy start of the Python image."""

import shutil
import statistics
from pathlib import Path

import rig
from bench import Bench
from report import Run, result
from rig.shaped import DISTANT_GIGABIT
from runtime import Runtime
from testbed import Testbed

# They are in the same zone.
FIRST, LATER = 1, 3


def without_skeletons() -> str:
    """The same programs, with a chunkgate whose test of `metacopy` fails, as on a file system without that attribute."""
    directory = Path(rig.WORK, "without-skeletons")
    if not directory.exists():
        directory.mkdir()
        for program in ("chunkgate", "chunkd", "chunksnap", "chunkctl"):
            shutil.copy(Path(rig.PROGRAMS, program), directory)
        gate = directory / "chunkgate"
        gate.write_bytes(gate.read_bytes().replace(b"trusted.overlay.metacopy", b"invalid.overlay.metacopy"))
    return str(directory)


def starts(bench: Bench, has_skeletons: bool) -> list[Run]:
    image = bench.real_image("python")
    with Testbed(bench, 3, DISTANT_GIGABIT, programs=None if has_skeletons else without_skeletons()) as testbed:
        first = Runtime(testbed, FIRST, "chunkd").cold_start(image)
        testbed.wait_until_complete(FIRST)
        testbed.limit_link(LATER, "1gbit")
        later = Runtime(testbed, LATER, "chunkd").cold_start(image)
        for node in (FIRST, LATER):
            log = (testbed.node_directory(node) / "gate.log").read_text()
            if ("skeleton built" in log and "skeleton not built" not in log and "no skeletons" not in log) != has_skeletons:
                raise rig.Failed(f"expected node {node} {'with' if has_skeletons else 'without'} skeletons")
    return [first, later]


def measure(bench: Bench) -> None:
    runs = {side: starts(bench, side) for side in ((True, False) if bench.round % 2 else (False, True))}
    for name, run, baseline in zip(("first", "later"), runs[True], runs[False], strict=True):
        bench.record(name, run, baseline)
        pairs = bench.samples[name]
        seconds, without = (statistics.mean(pair[side]["seconds"] for pair in pairs) for side in ("chunkd", "baseline"))
        result(f"added to the {name} start", 100 * (seconds / without - 1), "≤ 10 %",
               f"{seconds:.2f} s instead of {without:.2f} s, means of {len(pairs)}")
