"""What the chart knows of chunkd's settings. Used by scripts/generate.

The schema has their keys, types and units. charts/chunkd/files/settings.json has what templates/_settings.tpl needs to
check each pool's complete configuration. Keys, forms and limits come from the built programs, and
Tests/Chart/settings.py compares the patterns with their parser. Where a pattern is not exact, it accepts more.
"""

import json
import re

import programs
from programs import Json


def any_case(*words: str) -> str:
    """JSON Schema has no flag for this."""
    return "|".join("".join(f"[{letter}{letter.upper()}]" for letter in word) for word in words)


def amount(smallest: str, others: str) -> str:
    """A number and its unit. The smallest unit has no fractions."""
    return rf"[0-9]+((\.0{{1,9}})? ?{smallest}|(\.[0-9]{{1,9}})? ?{others})"


SIZE = amount("B", "[KMGTP]iB?")
TIME = amount("(us|µs|μs)", "(ms|s|m|h|d)")
POSITIVE_PORT = "0*([1-9][0-9]{0,3}|[1-5][0-9]{4}|6[0-4][0-9]{3}|65[0-4][0-9]{2}|655[0-2][0-9]|6553[0-5])"
PORT = f"(0+|{POSITIVE_PORT})"
ADDRESS = rf"(\[.+\]|[^:]*):{PORT}"
HOST = rf"([A-Za-z0-9][A-Za-z0-9.-]*|\[[0-9A-Fa-f:]*\])(:{POSITIVE_PORT})?"
DNS_LABEL = "[a-z0-9]([a-z0-9-]*[a-z0-9])?"
# In a reference, a registry has a dot or a port, or is localhost.
REGISTRY = rf"((localhost|{DNS_LABEL}(\.{DNS_LABEL})+|\[[0-9a-f:.]+\])(:{POSITIVE_PORT})?|{DNS_LABEL}:{POSITIVE_PORT})"
COMPONENT = "[a-z0-9]+(([._]|__|-+)[a-z0-9]+)*"
REPOSITORY = f"{COMPONENT}(/{COMPONENT})*"
NAME = f"((docker|oci)://((?i:{REGISTRY})/)?|(?i:{REGISTRY})/){REPOSITORY}"
URL = r"(?i:https?)://[^\s/?#@]+([/#][^\s?]*)?"
LABEL = "[A-Za-z0-9._/-]{1,317}=[A-Za-z0-9._-]{0,63}"

# By form: the pattern of a value, and its description for messages.
FORMS: dict[str, tuple[str, str]] = {
    "size": (f"0|{SIZE}", "a size such as 512KiB or 50Gi"),
    "rate": (f"{any_case('unlimited', 'none')}|{SIZE}/s", "a rate such as 100MiB/s, or unlimited"),
    "duration": (f"0|{TIME}( ?{TIME})*", "a duration such as 200ms or 1h30m"),
    "number": ("[+]?[0-9]+", "an integer"),
    "true, false": ("true|True|TRUE|false|False|FALSE", "true or false"),
    "path": ("/.*", "an absolute path"),
    "host:port": (ADDRESS, "host:port or [v6]:port"),
    "host:port, off": (f"off|{ADDRESS}", "host:port, [v6]:port or off"),
    "name": ("[A-Za-z0-9_.][A-Za-z0-9_.-]{0,31}", "a user name"),
    "trust domain": ("[a-z0-9_.-]{1,255}", "a trust domain, of a-z 0-9 . - _"),
    "text": (r"[^\x00-\x1f\x7f]*", "one line of text"),
    "URL": (r"https?://\S*", "a URL such as http://proxy.example:3128"),
    "HOST[:PORT]/NAME": (NAME, "a repository as HOST[:PORT]/NAME, without a tag"),
    "list": (".*", "a list"),
    "list of hosts": (HOST, "host or host:port, without a scheme"),
    "list of images": (
        rf"hf://\S+|s3://\S.*|{NAME}(:\w[\w.-]{{0,127}})?(@sha256:[0-9a-f]{{64}})?(\?.*)?", "an image as HOST[:PORT]/NAME[:TAG][@DIGEST]"),
}
REPOSITORIES = (
    rf"(hf|s3)://.*|{REGISTRY}/({REPOSITORY}|[a-z0-9._/-]*\*)|[a-z0-9.:\[\]-]*\*",
    "HOST[:PORT]/NAME or HOST[:PORT]/PREFIX*, such as docker.io/library/nginx")
# The settings that accept other values than their form says. For a list, the pattern is that of an item.
KEYS: dict[str, tuple[str, str]] = {
    "hub.endpoint": (URL, "http(s)://HOST[:PORT][/PATH], without credentials or a query"),
    "s3.endpoints": (r"https?://(\*\.)?[\w.:\[\]-]+/?", "http(s)://HOST[:PORT], without credentials or a path"),
    "fetch.stores": (URL, "the URL of a directory, such as https://bucket.example/models"),
    "hydrate.whole": REPOSITORIES,
    "snapshotter.unpacked": REPOSITORIES,
    "preheat.labels": (LABEL, "KEY=VALUE, as in a label of Kubernetes"),
    "quota.minFree": ("[+]?[0-9]+%?", "a percentage"),
    "mirror.listen": (rf"(127(\.[0-9]+){{3}}|\[[0:]+1\]|\[[0:]+(?i:ffff):.+\]):{PORT}", "a loopback address, 127.0.0.1:port or [::1]:port"),
    "mirror.registries": (rf"\*|(?i:{REGISTRY})", "a registry as HOST[:PORT], or *"),
    "mirror.serviceRegistries": (f"(?i:{REGISTRY})", "a registry as HOST[:PORT]"),
    "mirrors": (f"{HOST}(/({REPOSITORY}/?)?)?", "host or host:port with an optional /prefix, without a scheme"),
}
# Docker Hub has one name in a pattern, and no repository of one word.
NO_REPOSITORY = r"^((index|registry-1)\.docker\.io/.*|docker\.io/[^/*]*)$"
SIZE_UNITS = {"B": 1, **{f"{letter}i{end}": 1024 ** (index + 1) for index, letter in enumerate("KMGTP") for end in ("", "B")}}
TIME_UNITS = {"us": 1, "µs": 1, "μs": 1, "ms": 10**3, "s": 10**6, "m": 60 * 10**6, "h": 3600 * 10**6, "d": 86400 * 10**6}
# By form: a value that is beyond the limits of every setting that has some.
BEYOND = {"size": "9999PiB", "duration": "9999d", "number": "-1", "rate": "1B/s"}


def limits(key: Json, form: str) -> Json:
    """Reads them from the message with which chunkctl refuses a value. They are in bytes or microseconds."""
    result = programs.run("chunkctl", "gate-options", "--config", "/dev/null", variables={key["variable"]: BEYOND[form]})
    if form == "rate" and result.returncode == 0:
        return {"least": 1, "range": "more than 0"}
    found = re.search(r"expected .*?(from (\S+)(?: seconds)? to (\S+?)(?: seconds)?|at least (\S+)/s),", result.stderr)
    if not found:
        raise SystemExit(f"chunkctl does not name the limits of {key['key']}: {result.stderr}")

    def value(text: str) -> int:
        digits = text.rstrip("BKMGTPi")
        return round(float(digits) * (TIME_UNITS["s"] if form == "duration" else SIZE_UNITS.get(text[len(digits):], 1)))

    bounds = {"least": value(found[4])} if form == "rate" else {"least": value(found[2]), "most": value(found[3])}
    return {**bounds, "range": ("" if form == "rate" else "a value ") + found[1].replace(".0 seconds", "s")}


def rule(key: Json) -> Json:
    form = key["form"].removesuffix(" or auto")
    if form in FORMS:
        pattern, expected = KEYS.get(key["key"], FORMS[form])
    else:
        words = form.split(", ")
        pattern, expected = any_case(*words, *(["warn"] if "warning" in words else [])), f"one of {form}"
    if form != key["form"]:
        pattern, expected = f"auto|{pattern}", f"{expected}, or auto"
    if key.get("default") == "" and not form.startswith("list"):
        pattern = f"|{pattern}"
    return {
        "pattern": f"^({pattern})$", "expected": expected,
        **({"except": NO_REPOSITORY} if KEYS.get(key["key"]) == REPOSITORIES else {}),
        **({"isList": True} if form.startswith("list") else {}),
    }


def rules_text() -> str:
    """charts/chunkd/files/settings.json, with one line for each setting."""
    described = programs.description()
    settings = {key["key"]: rule(key) for key in described["settings"]}
    for key in described["settings"]:
        if (form := key["form"].removesuffix(" or auto")) in BEYOND:
            settings[key["key"]] |= limits(key, form)
    for key in described["removedSettings"]:
        # No text matches this pattern.
        settings[key["key"]] = {"pattern": r"[^\s\S]", "expected": f"no value (this setting was removed; {key['advice']})"}
    sections: dict[str, Json] = {
        "settings": settings,
        "registryKeys": {key["key"]: rule(key) for key in described["registryKeys"]},
        "variables": {key["variable"]: key["key"] for key in described["settings"] + described["removedSettings"]},
        "units": SIZE_UNITS | TIME_UNITS,
    }
    parts = [f'  "{name}": {{\n' + ",\n".join(f'    "{key}": {json.dumps(value, ensure_ascii=False)}' for key, value in section.items())
             for name, section in sections.items()]
    return "{\n" + "\n  },\n".join(parts) + "\n  }\n}\n"


def images_schema() -> Json:
    """The preheat list. A reference must name its registry."""
    pattern = r"^((docker|oci|hf|s3)://[^ ]+|(localhost|[^/ ]*[.:][^/ ]*)/[A-Za-z0-9][^ ]*)$"
    properties = {
        "image": {"type": "string", "pattern": pattern},
        "nodeSelector": {"type": "object", "maxProperties": 64, "additionalProperties": {"type": ["string", "boolean", "integer"]}},
        "zones": {"type": "array", "maxItems": 64, "items": {"type": ["string", "integer"]}},
        "retain": {"type": "boolean"},
    }
    entry = {"type": ["string", "object"], "pattern": pattern, "required": ["image"], "additionalProperties": False}
    return {"type": "array", "maxItems": 256, "items": {**entry, "properties": properties}}


def key_schema(key: Json) -> Json:
    form = key["form"].removesuffix(" or auto")
    if form == "list of images":
        return images_schema()
    if form == "true, false":
        return {"type": "boolean"}
    if form.startswith("list"):
        # A plain list may also be one text with commas.
        return {"type": ["array", "string"] if form == "list" else "array", "items": {"type": "string"}}
    if form in BEYOND:
        # A bare 0 is a number in YAML. The templates check the form, because Helm would only print the pattern.
        return {"type": ["string", "integer"]}
    if form == "path":
        return {"type": "string", "pattern": rule(key)["pattern"]}
    if form.startswith("host:port"):
        return {"type": "string", "pattern": "^(off|.*:[0-9]+)$" if form.endswith("off") else "^.*:[0-9]+$"}
    if form not in FORMS:
        return {"type": "string", "anyOf": [{"enum": form.split(", ")}, {"pattern": rule(key)["pattern"]}]}
    return {"type": "string"}


def section(properties: Json) -> Json:
    return {"type": "object", "additionalProperties": False, "properties": properties}


def schema_text() -> str:
    """charts/chunkd/values.schema.json, in which the values that become settings are replaced."""
    described = programs.description()
    top = section({})
    schemas = {key["key"]: {**key_schema(key), "description": key["description"]} for key in described["settings"]}
    # The templates refuse these, because Helm would not say what to do instead.
    schemas |= {key["key"]: {"description": f"Removed; {key['advice']}."} for key in described["removedSettings"]}
    for path, leaf in schemas.items():
        *parents, name = path.split(".")
        node = top
        for parent in parents:
            node = node["properties"].setdefault(parent, section({}))
        node["properties"][name] = leaf
    entry = {key["key"]: {**key_schema(key), "description": key["description"]} for key in described["registryKeys"]}
    top["properties"]["registries"] = {"type": "object", "additionalProperties": section(entry)}

    schema = json.loads((programs.ROOT / "charts/chunkd/values.schema.json").read_text())
    values = schema["properties"]
    values["chunkd"] = top
    # `--set preheat.images=null` empties the list.
    values["preheat"] = section({"images": {**images_schema(), "type": ["array", "null"]}})
    values["retain"]["properties"]["size"] = key_schema({"key": "retain.size", "form": "size"})
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"
