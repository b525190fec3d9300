"""Builds a variant of the programs from the optimized build: recompiles some modules, and links them with the other objects.

The commands are SwiftPM's own, from the plan of `make release-tests`. Nothing of that build is replaced.
"""

import functools
import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Iterable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

TOP = Path(__file__).resolve().parent.parent
BUILD = TOP / os.environ.get("CHUNKD_BUILD_DIR", ".build")
RELEASE = BUILD / "release"
TEST_PROGRAM = "chunkdPackageTests.xctest"
CORES = len(os.sched_getaffinity(0))
STEP_SECONDS = 3600

# Options of the plan that a variant omits, with the number of their arguments.
OMITTED = {"-num-threads": 1, "-index-store-path": 1, "-emit-objc-header-path": 1, "-emit-objc-header": 0,
           "-parseable-output": 0, "-serialize-diagnostics": 0, "-warnings-as-errors": 0}


@dataclass(frozen=True)
class Module:
    compiler: str
    options: list[str]
    sources: list[Path]
    objects: list[str]
    # Direct and indirect.
    imports: frozenset[str]

    @property
    def is_product_code(self) -> bool:
        return any(source.resolve().is_relative_to(TOP / "Sources") for source in self.sources)

    @property
    def is_optimized(self) -> bool:
        return "-Onone" not in self.options


@functools.cache
def modules() -> dict[str, Module]:
    """The Swift modules of the optimized build, each after its imports."""
    if not (RELEASE / TEST_PROGRAM).exists():
        sys.exit("the optimized tests are not built: run make release-tests")
    plan = json.loads((RELEASE / "description.json").read_text())
    commands = {command["moduleName"]: command for command in plan["swiftCommands"].values()
                if Path(command["importPath"]).name == "Modules"}

    @functools.cache
    def imports(name: str) -> frozenset[str]:
        files = (Path(file["name"]) for file in commands[name]["inputs"])
        direct = {file.stem for file in files if file.suffix == ".swiftmodule"} & commands.keys()
        return frozenset(direct.union(*map(imports, direct)))

    found = {}
    for name in sorted(commands, key=lambda name: len(imports(name))):
        command, options = commands[name], []
        words = iter(command["otherArguments"])
        for word in words:
            for _ in range(OMITTED.get(word, 0)):
                next(words)
            if word not in OMITTED:
                options.append(word)
        found[name] = Module(command["executable"], options, [Path(file) for file in command["sources"]],
                             command["objects"], imports(name))
    return found


def with_imports(names: Iterable[str]) -> set[str]:
    return {found for name in names for found in modules()[name].imports | {name}}


def run(command: list[str], what: str) -> None:
    result = subprocess.run(command, cwd=TOP, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                            timeout=STEP_SECONDS, check=False)
    if result.returncode != 0:
        sys.exit(f"cannot {what}:\n{result.stdout[-4000:]}")


class Variant:
    """The objects in one directory of the build directory. Those that are up to date are kept between runs."""

    def __init__(self, name: str) -> None:
        self.directory = BUILD / name
        self.objects = self.directory / "objects"
        self.objects.mkdir(parents=True, exist_ok=True)
        self.recompiled: set[str] = set()

    def compile(self, options: Mapping[str, list[str]], sources: Mapping[str, list[Path]]) -> None:
        """Recompiles modules with further options, and some of them from other sources.

        An optimized module contains code of those that it imports, so it must be recompiled whenever one of them is.
        """
        self.recompiled = set(options)
        for file in self.objects.iterdir():
            if file.name.split(".")[0] not in options:
                file.unlink()
        jobs: dict[str, Future[None]] = {}

        def job(name: str) -> None:
            for imported in modules()[name].imports & options.keys():
                jobs[imported].result()
            self.compile_module(name, options[name], sources.get(name, modules()[name].sources))

        pool = ThreadPoolExecutor(CORES)
        try:
            for name in modules():
                if name in options:
                    jobs[name] = pool.submit(job, name)
            for finished in jobs.values():
                finished.result()
        finally:
            pool.shutdown(cancel_futures=True)

    def compile_module(self, name: str, options: list[str], sources: list[Path]) -> None:
        module, stem = modules()[name], self.objects / name
        command = [module.compiler, "-module-name", name, "-I", str(self.objects), "-I", str(RELEASE / "Modules"),
                   *module.options, *options, "-suppress-warnings", "-no-emit-module-separately-wmo",
                   "-emit-module", "-emit-module-path", f"{stem}.swiftmodule", "-c", "-o", f"{stem}.o", *map(str, sources)]
        interfaces = [(self.objects if imported in self.recompiled else RELEASE / "Modules") / f"{imported}.swiftmodule"
                      for imported in sorted(module.imports)]
        digest = hashlib.sha256(json.dumps(command).encode())
        for file in sources + interfaces + sorted((TOP / "Sources/C").rglob("*.h")):
            digest.update(file.read_bytes())
        stamp = stem.with_suffix(".inputs")
        if stamp.exists() and stamp.read_text() == digest.hexdigest():
            return
        stamp.unlink(missing_ok=True)
        print(f"compiling {name}\n", end="", flush=True)
        run(command, f"compile {name}")
        stamp.write_text(digest.hexdigest())

    def link(self, product: str, names: set[str], output: Path, options: Iterable[str] = ()) -> None:
        """Links as SwiftPM links `product`, but with only these Swift modules."""
        lines = (line.strip() for line in (BUILD / "release.yaml").read_text().splitlines())
        command: list[str] = next(json.loads(line.removeprefix("args:")) for line in lines
                                  if line.startswith("args:") and f'/release/{product}","-module-name"' in line)
        place = next(number for number, word in enumerate(command) if word.endswith(".LinkFileList"))
        dropped = {file for name, module in modules().items() if name not in names - self.recompiled for file in module.objects}
        objects = [file for file in Path(command[place][1:]).read_text().splitlines() if file.strip("'") not in dropped]
        objects += [f'"{self.objects / name}.o"' for name in sorted(names & self.recompiled)]
        listing = self.directory / "link-list"
        listing.write_text("\n".join(objects))
        command[place] = f"@{listing}"
        command[command.index("-o") + 1] = str(output)
        run([*command, *options], f"link {output.name}")
