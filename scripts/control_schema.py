"""The schema of the control API and of `chunkctl … -o json`, from the types that are encoded and their comments.

Used by scripts/generate. A struct's stored properties are the fields of an object; an enum's cases are the values of a text.
"""
import json
import pathlib
import re

SOURCES = ["Sources/Node/ControlAPI", "Sources/Tools/ControlTool", "Sources/Tools/ControlTool/NodeSetup", "Sources/Tools/ControlTool/Terminal",
           "Sources/Tools/ImageBuild", "Sources/Node/PeerNetwork/Identity"]

# Answers of chunkctl, by command; a command without a type of its own prints the answer of chunkd.
ANSWERS = {
    "image build": "BuildResult", "image index": "ImageIndexOutput", "image inspect": "ImageInspection", "image ls": "ImagesReply",
    "image ls REF": "FileListOutput", "image extract": "ExtractOutput",
    "image rm": "RemoveImageReply", "mount": "MountReply", "umount": "UmountOutput", "images": "ImagesReply",
    "stat": "StatReply", "peers": "PeersReply", "faults": "FaultsReply", "events": "EventsReply",
    "events --follow": "NodeEvent", "spans": "SpansReply", "top": "RatesOutput", "explain": "ExplainReply",
    "drain": "DrainReply", "limits": "LimitsReply", "pki init": "PKIResult", "pki issue": "PKIResult",
    "cluster init": "MemberOutput", "cluster invite": "InviteOutput", "cluster join": "MemberOutput",
    "pki inspect": "PKIReports", "prefetch": "PrefetchReply", "verify": "VerifyReply", "pin": "PinReply", "unpin": "PinReply",
    "gc": "GarbageReply", "trace record": "TraceRecordOutput", "trace attach": "TraceAttachOutput",
    "trace show": "TraceShowOutput", "mirror install": "MirrorReply", "mirror remove": "MirrorReply",
    "mirror status": "MirrorReply", "mirror derive": "MirrorReply",
    "doctor": "DoctorReply", "support-bundle": "SupportOutput", "version": "VersionOutput",
    "gate-options": "OptionsOutput", "snapshot-options": "OptionsOutput", "error": "ErrorOutput",
}
# Fields that a command adds to its type.
ADDED = {"mount": {"directory": {"type": "string", "description": "Where the image was mounted."}}}
# Names of 0.1.0 that are printed beside today's: Sources/Tools/ControlTool/FieldAliases.swift.
ALIASES = {
    "ImageBuild.BuildResult": {"bootstrapSize": "bootstrapBytes", "rawSize": "rawBytes", "storedSize": "storedBytes"},
    "ImageBuild.ImageInspection.Layer": {"size": "storedBytes"},
    "ImageBuild.ImageInspection.Blob": {
        "rawSize": "rawBytes", "storedSize": "storedBytes", "smallestChunk": "smallestChunkBytes",
        "meanChunk": "meanChunkBytes", "largestChunk": "largestChunkBytes"},
    "ImageBuild.ImageInspection.SizeClass": {"upTo": "maxBytes"},
}
# Properties whose fields stand among those of the type that has them.
MERGED = {("PKIResult", "report")}

LEAVES = {
    "String": {"type": "string"}, "Bool": {"type": "boolean"}, "Double": {"type": "number"},
    "Int": {"type": "integer"}, "Int32": {"type": "integer"}, "Int64": {"type": "integer"},
    "UInt32": {"type": "integer", "minimum": 0}, "UInt64": {"type": "integer", "minimum": 0},
    "Digest": {"type": "string", "pattern": "^sha256:[0-9a-f]{64}$"},
    "TraceID": {"type": "string", "pattern": "^[0-9a-f]{32}$"}, "SpanID": {"type": "string", "pattern": "^[0-9a-f]{16}$"},
    "SpanValue": {"type": ["string", "integer", "boolean"]},
}

DECLARATION = re.compile(r"(?:(?:package|private|fileprivate|final) )*(struct|enum|class|extension) ([\w.]+)(.*)\{")
PROPERTY = re.compile(r"(?:package )?(?:let|var) (\w+)(?:: ([^={]+?))?(?: = (.+))?$")
CASES = re.compile(r"(?:^|\{ ?)case ([\w, ]+)")


class Swift:
    """Encodable types by their full names, `ImageBuild.ImageInspection.Blob`: fields with type and comment, or cases."""

    def __init__(self, root):
        self.fields, self.cases, self.names = {}, {}, {}
        for folder in SOURCES:
            for path in sorted((root / folder).rglob("*.swift")):
                self.read(path.read_text(), pathlib.PurePath(folder).parts[2])

    def read(self, text, module):
        stack, depth, comment = [(module, 0)], 0, []
        for line in map(str.strip, text.splitlines()):
            if line.startswith("///"):
                comment.append(line[3:].strip())
                continue
            code = re.sub(r'"(\\.|[^"\\])*"', '""', line.split("//")[0]).replace("`", "")
            if declared := DECLARATION.match(code):
                stack.append((f"{stack[-1][0]}.{declared[2]}", depth + 1))
                if re.search(r"\b(Codable|Encodable)\b", declared[3]):
                    (self.cases if declared[1] == "enum" else self.fields)[stack[-1][0]] = {}
                    # `Versioned` adds it to every body. A request may leave it out.
                    if body := re.fullmatch(r"ControlAPI\.\w+(Request|Reply)", stack[-1][0]):
                        self.fields[body[0]]["apiVersion"] = (
                            ("Version?", "`chunkd/v1`, or left out.") if body[1] == "Request" else ("Version", ""))
            name, inside = stack[-1]
            if depth == inside and name in self.fields and (found := PROPERTY.match(line)):
                written = found[2] or self.inferred(found[3])
                self.fields[name][found[1]] = (written, " ".join(comment))
            if name.endswith(".CodingKeys"):
                self.names.update({(stack[-2][0], found[0]): found[1] for found in re.findall(r'(\w+) = "(\w+)"', line)})
            if (declared or depth == inside) and name in self.cases and (found := CASES.search(code)):
                self.cases[name].update(dict.fromkeys(found[1].replace(" ", "").split(",")))
            comment = []
            depth += code.count("{") - code.count("}")
            while stack[-1][1] > depth:
                stack.pop()

    @staticmethod
    def inferred(value):
        """The type of a property that only has a first value."""
        if value in ("true", "false"):
            return "Bool"
        return "String" if value[0] == '"' else "Int" if value[0].isdigit() else value.split("(")[0]

    def resolve(self, name, scope):
        """The full name of a type as it is written within `scope`."""
        while scope:
            if f"{scope}.{name}" in self.fields or f"{scope}.{name}" in self.cases:
                return f"{scope}.{name}"
            scope = scope.rpartition(".")[0]
        found = [full for full in [*self.fields, *self.cases] if full == name or full.split(".")[1:] == name.split(".")]
        if len(found) != 1:
            raise SystemExit(f"generate: no type {name}, or several: {found}")
        return found[0]


class Schema:
    def __init__(self, root):
        self.swift, self.definitions = Swift(root), {}

    def value(self, written, scope):
        written = written.strip()
        if written.endswith("?"):
            return self.value(written[:-1], scope)
        if written == "Version":
            return {"const": "chunkd/v1"}
        if written.startswith("[") and ":" in written:
            return {"type": "object", "additionalProperties": self.value(written[1:-1].split(":")[1], scope)}
        if written.startswith("["):
            return {"type": "array", "items": self.value(written[1:-1], scope)}
        if written in LEAVES:
            return dict(LEAVES[written])
        full = self.swift.resolve(written, scope)
        if full in self.swift.cases:
            return {"enum": list(self.swift.cases[full])}
        # A type within another is that one's alone.
        return self.object(full) if full.count(".") > 1 else self.reference(full)

    def reference(self, full):
        name = full.split(".", 1)[1]
        if name not in self.definitions:
            self.definitions[name] = None
            self.definitions[name] = self.object(full)
        return {"$ref": f"#/$defs/{name}"}

    def object(self, full):
        out = {"type": "object", "properties": {}, "required": []}
        for name, (written, comment) in self.swift.fields[full].items():
            if (full.split(".")[-1], name) in MERGED:
                merged = self.object(self.swift.resolve(written, full))
                out["properties"].update(merged["properties"])
                out["required"] += merged["required"]
                continue
            name = self.swift.names.get((full, name), name)
            if re.search(r"([sS]ize|Offset)$", name):
                raise SystemExit(f"generate: {full}.{name}: a name ends with its unit, such as Bytes")
            value = self.value(written, full)
            if comment:
                # nil is written by leaving the field out.
                value["description"] = re.sub(r"\bnil\b", "missing", re.sub(r"\bNil\b", "Missing", comment))
            out["properties"][name] = value
            if not written.endswith("?"):
                out["required"].append(name)
        for alias, name in ALIASES.get(full, {}).items():
            out["properties"][alias] = {**out["properties"][name], "description": f"The same as `{name}`, under its name in 0.1.0."}
            out["required"].append(alias)
        return out

    def answer(self, command, name):
        """An answer of chunkctl, which has apiVersion whatever its type."""
        about = {"description": "chunkctl, on standard error" if command == "error" else f"chunkctl {command} -o json"}
        full = self.swift.resolve(name, "")
        if "apiVersion" in self.swift.fields[full] and command not in ADDED:
            return {**about, **self.reference(full)}
        out = self.object(full)
        added = {"apiVersion": {"const": "chunkd/v1"}, **ADDED.get(command, {})}
        out["properties"] = {**added, **out["properties"]}
        out["required"] = [*added, *(field for field in out["required"] if field not in added)]
        return {**about, **out}


def laid_out(value, indent=""):
    """JSON for people: what fits a line has one."""
    line = json.dumps(value, ensure_ascii=False)
    if len(indent) + len(line) <= 150 or not isinstance(value, (dict, list)):
        return line
    inner = indent + "  "
    if isinstance(value, list):
        return "[\n" + ",\n".join(inner + laid_out(item, inner) for item in value) + f"\n{indent}]"
    fields = [f"{inner}{json.dumps(key)}: {laid_out(item, inner)}" for key, item in value.items()]
    return "{\n" + ",\n".join(fields) + f"\n{indent}}}"


def text(root):
    schema = Schema(root)
    answers = {
        command.replace(" --", "-").replace(" ", "-"): schema.answer(command, name) for command, name in ANSWERS.items()}
    for full in sorted(schema.swift.fields):
        if re.fullmatch(r"ControlAPI\.(\w+(Request|Reply)|ProgressReport)", full):
            schema.reference(full)
    document = {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "chunkd's control API, and what chunkctl prints with -o json",
        "description": "Within chunkd/v1 fields are only added: skip those you do not know. Sizes are in bytes, times in seconds. "
                       "What chunkctl prints is defined under its command (image-build), what the API takes and answers under "
                       "its type (ImagesReply).",
        "$defs": {**answers, **dict(sorted(schema.definitions.items()))},
    }
    return laid_out(document) + "\n"
