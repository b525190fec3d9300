"""The generated sections of docs/reference. Used by scripts/generate."""

import re
from collections.abc import Iterable, Sequence

import programs
from programs import Json

# Every command of chunkctl has these, so the page describes them once.
COMMON_OPTIONS: frozenset[str] = frozenset({"--config", "--socket", "--output", "--version", "--help"})


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    def line(cells: Sequence[str]) -> str:
        return "| " + " | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in cells) + " |"

    return "\n".join([line(head), "|" + "---|" * len(head), *map(line, rows)])


def code(text: str) -> str:
    return f"`{text}`" if text else ""


def settings() -> str:
    groups: dict[str, list[Json]] = {}
    for setting in programs.description()["settings"]:
        if setting["isSetByChart"]:
            continue
        section, dot, _ = setting["key"].partition(".")
        groups.setdefault(section if dot else "Top level", []).append(setting)
    head = ["Key", "Type", "Default", "Description", "Applied on", "Variable"]
    return "\n\n".join(
        f"### {section}\n\n"
        + table(
            head,
            (
                [
                    code(setting["key"]),
                    setting["form"],
                    code(setting["default"]),
                    setting["description"],
                    "reload" if setting["isReloaded"] else "restart",
                    code(setting["variable"]),
                ]
                for setting in members
            ),
        )
        for section, members in groups.items()
    )


def registry_keys() -> str:
    keys = programs.description()["registryKeys"]
    return table(["Key", "Type", "Description"], ([code(key["key"]), key["form"], key["description"]] for key in keys))


def metrics(role: str) -> str:
    def label(entry: Json) -> str:
        values = f" ({', '.join(entry['values'])})" if entry["values"] else ""
        return code(entry["name"]) + values

    return table(
        ["Metric", "Type", "Labels", "Description"],
        (
            [code(metric["name"]), metric["type"], "; ".join(map(label, metric["labels"])), metric["help"]]
            for metric in programs.description()[role]
        ),
    )


def routes(schema: Json) -> str:
    def fields(name: str | None) -> str:
        if name is None:
            return ""
        body = schema["$defs"][name]
        names = [field + "?" * (field not in body["required"]) for field in body["properties"] if field != "apiVersion"]
        return f"`{name}`: {', '.join(names) or 'no fields'}"

    return table(
        ["Route", "Description", "Request", "Response"],
        (
            [
                f"`{route['method']} {route['path']}`",
                route["summary"] + " Streamed." * route["isStreamed"],
                fields(route.get("request")),
                fields(route["reply"]),
            ]
            for route in programs.description()["routes"]
        ),
    )


def errors() -> str:
    codes = sorted(programs.description()["errors"], key=lambda error: error["status"])
    rows = ([code(error["code"]), str(error["status"]), error["summary"]] for error in codes)
    return table(["Code", "HTTP status", "Meaning"], rows)


def argument_row(argument: Json, siblings: Sequence[Json] = ()) -> list[str]:
    name = ", ".join(programs.option_names(argument))
    if argument["kind"] != "flag":
        name = f"{name} <{argument['valueName']}>".strip()
    text: str = argument.get("abstract", "")
    if name.startswith("--no-") and any(other["valueName"] == name[5:] for other in siblings):
        return [code(name), f"The opposite of `--{name[5:]}`."]
    if "allValues" in argument and argument["allValues"][0] not in text:
        text += f" One of: {', '.join(argument['allValues'])}."
    if "defaultValue" in argument and "default" not in text:
        text += f" Default: `{argument['defaultValue']}`."
    return [code(name), text]


def arguments(command: Json, *, common: bool) -> list[Json]:
    return [
        argument
        for argument in command.get("arguments", [])
        if argument["shouldDisplay"] and COMMON_OPTIONS.isdisjoint(programs.option_names(argument)) != common
    ]


def discussion(text: str) -> list[str]:
    """The paragraphs of a help text. Indented lines keep their layout."""
    paragraphs: list[str] = []
    for paragraph in filter(None, text.split("\n\n")):
        if paragraph.startswith("EXAMPLES:\n"):
            paragraphs.append("```sh\n" + re.sub(r"(?m)^  ", "", paragraph.removeprefix("EXAMPLES:\n")) + "\n```")
        elif re.search(r"(?m)^ ", paragraph):
            paragraphs.append(f"```text\n{paragraph}\n```")
        else:
            paragraphs.append(re.sub(r"([<*_])", r"\\\1", paragraph))
    return paragraphs


def leaf_commands() -> list[tuple[str, Json]]:
    return [(name, command) for name, command in programs.commands("chunkctl") if not command.get("subcommands")]


def command_index() -> str:
    rows = ([f"[`{name}`](#{name.replace(' ', '-')})", command["abstract"]] for name, command in leaf_commands())
    return table(["Command", "Description"], rows)


def common_options() -> str:
    return table(["Option", "Description"], map(argument_row, arguments(dict(leaf_commands())["chunkctl stat"], common=True)))


def command_sections() -> str:
    parts: list[str] = []
    for name, command in leaf_commands():
        parts += [f"### {name}", command["abstract"]]
        if own := arguments(command, common=False):
            parts.append(table(["Argument", "Description"], (argument_row(argument, own) for argument in own)))
        parts += discussion(command.get("discussion", ""))
    return "\n\n".join(parts)


def daemons() -> str:
    # chunkd's help lists every setting, which has a page of its own.
    chunkd = dict(programs.commands("chunkd"))["chunkd"]
    parts = [
        "### chunkd",
        chunkd["abstract"],
        table(["Argument", "Description"], map(argument_row, arguments(chunkd, common=False))),
        *discussion(chunkd["discussion"].split("\n\n")[0]),
    ]
    for program in ("chunkgate", "chunksnap"):
        parts += [f"### {program}", f"```text\n{programs.output(program, '--help').strip()}\n```"]
    return "\n\n".join(parts)


def sections(schema: Json) -> dict[str, dict[str, str]]:
    """For each page, the text between `<!-- NAME -->` and `<!-- end of NAME -->`, by name."""
    return {
        "docs/reference/configuration.md": {"settings": settings(), "registries": registry_keys()},
        "docs/reference/metrics.md": {
            "metrics": metrics("metrics"),
            "issuer metrics": metrics("issuerMetrics"),
            "controller metrics": metrics("controllerMetrics"),
        },
        "docs/reference/api.md": {"routes": routes(schema), "errors": errors()},
        "docs/reference/cli.md": {
            "index": command_index(),
            "common options": common_options(),
            "commands": command_sections(),
            "daemons": daemons(),
        },
    }
