"""The encodable types of Swift modules, as the compiler resolves them. Used by control_schema.py.

The compiler's constant extraction (-emit-const-values-path) lists the properties and cases of every type that conforms to
given protocols. It reads the sources, and their imports from the debug build.
"""

import functools
import json
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

import programs
from programs import Json

# The options of the build that decide what a declaration means. Each has one value.
BUILD_OPTIONS = {"-Xcc", "-target", "-package-name", "-swift-version", "-module-cache-path", "-enable-upcoming-feature"}


@dataclass(frozen=True)
class Field:
    """A stored property. `key` is its name in JSON, or None if it has no coding key."""

    name: str
    key: str | None
    type: str
    comment: str


def build_plan() -> Path | None:
    """SwiftPM's record of the compiler's command lines: that of the programs, or else that of this tree's debug build."""
    plans = (directory / "description.json" for directory in (programs.DIRECTORY, programs.ROOT / ".build/debug"))
    return next((plan for plan in plans if plan.exists()), None)


def extract(plan: Path, module: str, protocols: list[str]) -> list[Json]:
    """The types of a module that conform to one of the protocols. Function bodies are skipped."""
    command = next(each for each in json.loads(plan.read_text())["swiftCommands"].values() if each["moduleName"] == module)
    built: list[str] = command["otherArguments"]
    arguments = [word for pair in zip(built, built[1:], strict=False) if pair[0] in BUILD_OPTIONS for word in pair]
    arguments += map(str, sorted(programs.ROOT.glob(f"Sources/*/{module}/**/*.swift")))
    with tempfile.TemporaryDirectory() as directory:
        wanted, found = Path(directory, "protocols.json"), Path(directory, "types.json")
        wanted.write_text(json.dumps(protocols))
        mode = ["-emit-module", "-o", f"{directory}/module", "-experimental-skip-all-function-bodies"]
        result = subprocess.run(
            [command["executable"], "-frontend", *mode, "-parse-as-library", "-module-name", module, "-I", command["importPath"],
             "-const-gather-protocols-file", wanted, "-emit-const-values-path", found, *arguments],
            capture_output=True, text=True, timeout=600, check=False)
        if result.returncode != 0:
            raise SystemExit(f"{result.stderr[-4000:]}\ngenerate: {module} does not compile: run make build")
        types: list[Json] = json.loads(found.read_text())
    return types


@functools.cache
def lines_of(file: str) -> list[str]:
    return [line.strip() for line in Path(file).read_text().splitlines()]


def documentation(member: Json, owner: Json) -> str:
    """The documentation comment above a member, in one line. Above a type written in one line, it is the type's."""
    above = lines_of(member["file"])[owner["line"] : member["line"] - 1]
    comment: list[str] = []
    while above and above[-1].startswith("///"):
        comment.insert(0, above.pop().removeprefix("///").strip())
    return " ".join(comment)


def cases(enum: Json) -> dict[str, str]:
    """The raw value of each case."""
    return {case["name"]: case.get("rawValue", case["name"]) for case in enum.get("cases", [])}


def encodable(plan: Path, modules: list[str]) -> tuple[dict[str, list[Field]], dict[str, list[str]]]:
    """The fields of each struct and the values of each enum, by full name: `ImageBuild.ImageInspection.Blob`."""
    # A module also lists the types of others that it extends.
    types = {
        each["typeName"]: each
        for module in modules
        for each in extract(plan, module, ["Encodable", "CodingKey"])
        if each["typeName"].startswith(module + ".")
    }
    structs: dict[str, list[Field]] = {}
    enums: dict[str, list[str]] = {}
    for name, described in types.items():
        if described["kind"] == "enum":
            enums[name] = list(cases(described).values())
            continue
        stored = [each for each in described["properties"] if each["isStatic"] == each["isComputed"] == "false"]
        # Synthesized coding keys are listed without cases.
        keys = cases(types.get(name + ".CodingKeys", {})) or {each["label"]: each["label"] for each in stored}
        structs[name] = [Field(each["label"], keys.get(each["label"]), each["type"], documentation(each, described)) for each in stored]
    return structs, enums


def generic(name: str) -> tuple[str, str]:
    """A type's name and its last generic argument: `Swift.Array` and `Swift.Int` for `Swift.Array<Swift.Int>`."""
    base, _, arguments = name.partition("<")
    # The keys of a JSON object are always strings.
    return base, arguments.removesuffix(">").removeprefix("Swift.String, ")
